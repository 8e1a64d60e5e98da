{{- $name := include "mainstay.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    app.kubernetes.io/name: {{ $name }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ if (.Values.standby).archive }}0{{ else }}{{ .Values.replicas }}{{ end }}
  # A new cluster bootstraps only once all nodes are up, so no pod may wait for another to become ready.
  podManagementPolicy: Parallel
  # With that policy, a RollingUpdate deletes a pod even while another is down, and ignores the PodDisruptionBudget.
  # So rollout.sh replaces the pods. The null removes the default that an earlier installation has.
  updateStrategy:
    type: OnDelete
    rollingUpdate: null
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {{ $name }}
        {{- if hasKey (.Values.podLabels | default dict) "app.kubernetes.io/name" }}
        {{- fail "podLabels must not have app.kubernetes.io/name, by which the pods are selected" }}
        {{- end }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        checksum/settings: {{ include "mainstay.settings" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # On SIGTERM a node transfers its leaderships within seconds, so no preStop hook is needed.
      terminationGracePeriodSeconds: 30
      {{- include "mainstay.pod" . | nindent 6 }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- if .Values.oneNodePerMachine }}
      # A machine failure takes down only one node. A pod without a machine of its own stays Pending.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: {{ $name }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: {{ $name }}
      containers:
        - name: mainstay
          image: {{ include "mainstay.image" . }}
          args: [server, start]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: MAINSTAY_NODE_NAME
              value: $(POD_NAME)
            - name: MAINSTAY_ADVERTISE
              value: $(POD_NAME).{{ $name }}-nodes
            {{- if .Values.certManager.enabled }}
            - name: MAINSTAY_CERTS_DIR
              value: /certs
            {{- else }}
            - name: MAINSTAY_TLS_CERT
              value: /certs/$(POD_NAME).node.crt
            - name: MAINSTAY_TLS_KEY
              value: /certs/$(POD_NAME).node.key
            - name: MAINSTAY_CLIENT_CA
              value: /certs/$(POD_NAME).client-ca.crt
            - name: MAINSTAY_PEER_CERT
              value: /certs/$(POD_NAME).peer.crt
            - name: MAINSTAY_PEER_KEY
              value: /certs/$(POD_NAME).peer.key
            - name: MAINSTAY_PEER_CA
              value: /certs/$(POD_NAME).peer-ca.crt
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.archive.credentialsSecret }}
          envFrom:
            - secretRef:
                name: {{ quote . }}
          {{- end }}
          ports:
            - name: grpc
              containerPort: 7233
            - name: peers
              containerPort: 7333
            - name: web
              containerPort: 8233
            - name: metrics
              containerPort: 9233
            {{- if (.Values.http).enabled }}
            - name: http
              containerPort: 7243
            {{- end }}
          # /livez succeeds from the start, even while the node replays its log after a crash. /readyz succeeds once
          # the node has caught up, and only then can the next pod be evicted.
          startupProbe:
            httpGet: { scheme: HTTPS, path: /livez, port: metrics }
            periodSeconds: 2
            failureThreshold: 30
          livenessProbe:
            httpGet: { scheme: HTTPS, path: /livez, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { scheme: HTTPS, path: /readyz, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          {{- include "mainstay.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: settings, mountPath: /etc/mainstay }
            - { name: certificates, mountPath: /certs }
            {{- if .Values.archive.keySecret }}
            - { name: archive, mountPath: /archive }
            {{- end }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: settings
          configMap:
            name: {{ $name }}
        - name: certificates
          {{- if .Values.certManager.enabled }}
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ $name }}-server
                  items:
                    - { key: tls.crt, path: node.crt }
                    - { key: tls.key, path: node.key }
              - secret:
                  name: {{ $name }}-peer
                  items:
                    - { key: tls.crt, path: peer.crt }
                    - { key: tls.key, path: peer.key }
                    - { key: ca.crt, path: peer-ca.crt }
          {{- else }}
          secret:
            secretName: {{ $name }}-certificates
            defaultMode: 0440
          {{- end }}
        {{- with .Values.archive.keySecret }}
        - name: archive
          secret:
            secretName: {{ quote . }}
            defaultMode: 0440
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "mainstay.claim" .Values.storage | nindent 8 }}
---
# Draining machines and rollout.sh evict one pod at a time, which preserves quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}
