{{- $name := include "mainstay.name" . -}}
{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{- toYaml .Values.serviceMonitor.labels | nindent 4 }}
spec:
  # Of the two Services, only the headless one has the port. It also lists pods that are not ready.
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}
  endpoints:
    - port: metrics
      scheme: https
      interval: {{ .Values.serviceMonitor.interval }}
      # Keeps the server's label `namespace`, which would otherwise be replaced by the Kubernetes namespace.
      honorLabels: true
      authorization:
        credentials:
          name: {{ .Values.serviceMonitor.secretName | default (printf "%s-metrics" $name) | quote }}
          key: api-key
      tlsConfig:
        serverName: {{ $name }}
        ca:
          secret:
            name: {{ $name }}-{{ ternary "server" "certificates" .Values.certManager.enabled }}
            key: ca.crt
      relabelings:
        - { targetLabel: job, replacement: {{ include "mainstay.job" . | quote }} }
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- if .Values.alerts.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{- toYaml .Values.serviceMonitor.labels | nindent 4 }}
spec:
  {{- $own := printf "job=%q" (include "mainstay.job" .) }}
  {{- .Files.Get "files/alerts.yml" | replace `job=~"mainstay(/.*)?"` $own | replace `job=~".*"` $own | nindent 2 }}
{{- end }}
{{- else if .Values.alerts.enabled }}
{{- fail "alerts.enabled needs serviceMonitor.enabled" }}
{{- end }}
