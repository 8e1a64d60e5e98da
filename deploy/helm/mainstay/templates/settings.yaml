{{- $name := include "mainstay.name" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    app.kubernetes.io/name: {{ $name }}
data:
  mainstay.toml: |
    {{- include "mainstay.settings" . | nindent 4 }}
