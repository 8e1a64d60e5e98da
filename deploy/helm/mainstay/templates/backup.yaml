{{- if .Values.backup.enabled }}
{{- $name := include "mainstay.name" . }}
{{- $secret := .Values.backup.secretName | default (printf "%s-backup" $name) -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backups
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "mainstay.claim" .Values.backup.storage | nindent 2 }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels:
    app.kubernetes.io/name: {{ $name }}-backup
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  {{- if (.Values.standby).archive }}
  suspend: true
  {{- end }}
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels:
            app.kubernetes.io/name: {{ $name }}-backup
        spec:
          restartPolicy: Never
          {{- include "mainstay.pod" . | nindent 10 }}
          containers:
            - name: backup
              image: {{ include "mainstay.image" . }}
              args:
                - backup
                - create
                - --address={{ $name }}:7233
                - --tls-ca-path={{ ternary "/authority" "/secrets" .Values.certManager.enabled }}/ca.crt
                - --key-file=/secrets/backup.key
                - --into=/backups
                - --keep={{ int .Values.backup.keep }}
              env:
                - name: TEMPORAL_API_KEY
                  valueFrom:
                    secretKeyRef:
                      name: {{ quote $secret }}
                      key: api-key
              {{- include "mainstay.containerSecurity" . | nindent 14 }}
              volumeMounts:
                - { name: backups, mountPath: /backups }
                - { name: secrets, mountPath: /secrets, readOnly: true }
                {{- if .Values.certManager.enabled }}
                - { name: authority, mountPath: /authority, readOnly: true }
                {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: {{ $name }}-backups
            - name: secrets
              secret:
                secretName: {{ quote $secret }}
                defaultMode: 0440
            {{- if .Values.certManager.enabled }}
            - name: authority
              secret:
                secretName: {{ $name }}-server
                items:
                  - { key: ca.crt, path: ca.crt }
            {{- end }}
{{- end }}
