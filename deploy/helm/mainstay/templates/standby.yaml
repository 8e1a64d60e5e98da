{{- if (.Values.standby).archive }}
{{- $name := include "mainstay.name" . }}
{{- $promote := .Values.standby.promote -}}
# The StatefulSet takes this claim for its first pod.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "mainstay.claim" .Values.storage | nindent 2 }}
---
{{- if $promote }}
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed, so each kind of promotion has its own.
  name: {{ $name }}-{{ $promote }}
spec:
  # The first attempt may find the standby still running.
  backoffLimit: 4
{{- else }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-standby
spec:
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}-standby
{{- end }}
  template:
    metadata:
      labels: {{- merge (dict "app.kubernetes.io/name" (print $name "-standby")) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      annotations: {{- toYaml .Values.podAnnotations | nindent 8 }}
    spec:
      restartPolicy: {{ if $promote }}Never{{ else }}Always{{ end }}
      {{- include "mainstay.pod" . | nindent 6 }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      containers:
        - name: standby
          image: {{ include "mainstay.image" . }}
          args:
            - standby
            {{- if $promote }}
            - promote
            - --node-name={{ $name }}-0
            {{- if ne $promote "planned" }}
            - --accept-loss
            {{- end }}
            {{- if eq $promote "without-archive" }}
            - --without-archive
            {{- end }}
            {{- else }}
            - follow
            - {{ quote .Values.standby.archive }}
            - --log-format=json
            - --metrics-address={{ ternary "[::]" "0.0.0.0" .Values.ipv6 }}:9233
            {{- with .Values.standby.cluster }}
            - {{ print "--cluster=" . | quote }}
            {{- end }}
            {{- end }}
            - --data-dir=/data
            {{- if .Values.archive.keySecret }}
            - --key-file=/archive/backup.key
            {{- end }}
          env: {{- toYaml .Values.env | nindent 12 }}
          {{- with .Values.archive.credentialsSecret }}
          envFrom:
            - secretRef:
                name: {{ quote . }}
          {{- end }}
          {{- if not $promote }}
          ports:
            - name: metrics
              containerPort: 9233
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          {{- include "mainstay.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            {{- if .Values.archive.keySecret }}
            - { name: archive, mountPath: /archive }
            {{- end }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: data-{{ $name }}-0
        {{- with .Values.archive.keySecret }}
        - name: archive
          secret:
            secretName: {{ quote . }}
            defaultMode: 0440
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- if .Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}-standby
  labels: {{- toYaml .Values.serviceMonitor.labels | nindent 4 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}-standby
  podMetricsEndpoints:
    - port: metrics
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        - { targetLabel: job, replacement: {{ include "mainstay.job" . | quote }} }
        - { targetLabel: instance, replacement: {{ $name }}-standby }
{{- end }}
{{- else if (.Values.standby).promote }}
{{- fail "standby.promote needs standby.archive; after the promotion, empty both" }}
{{- end }}
