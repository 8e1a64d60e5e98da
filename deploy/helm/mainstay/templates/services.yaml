{{- $name := include "mainstay.name" . -}}
# For workers, clients and browsers: any node can serve any request.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    app.kubernetes.io/name: {{ $name }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if ne .Values.service.type "ClusterIP" }}
  type: {{ .Values.service.type }}
  {{- end }}
  selector:
    app.kubernetes.io/name: {{ $name }}
  ports:
    - { name: grpc, port: 7233, targetPort: grpc }
    - { name: web, port: 8233, targetPort: web }
    {{- if (.Values.http).enabled }}
    - { name: http, port: 7243, targetPort: http }
    {{- end }}
---
# Headless Service for traffic between nodes. Each pod has a DNS name even while it is not ready; otherwise the nodes
# could not find each other after a full outage.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels:
    app.kubernetes.io/name: {{ $name }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: {{ $name }}
  ports:
    - { name: grpc, port: 7233, targetPort: grpc }
    - { name: peers, port: 7333, targetPort: peers }
    - { name: metrics, port: 9233, targetPort: metrics }
