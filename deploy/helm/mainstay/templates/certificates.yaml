{{- if .Values.certManager.enabled }}
{{- $name := include "mainstay.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $authorities := ternary (list "peer") (list "peer" "server") (hasKey .Values.certManager.issuerRef "name") -}}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
spec:
  selfSigned: {}
{{- range $authorities }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ . }}-ca
spec:
  isCA: true
  commonName: {{ $name }} {{ . }} CA
  secretName: {{ $name }}-{{ . }}-ca
  duration: 87600h
  # With a new key, the renewed CA would reject the certificates that are in use.
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
  issuerRef:
    name: {{ $name }}-self-signed
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-{{ . }}-ca
spec:
  ca:
    secretName: {{ $name }}-{{ . }}-ca
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-server
spec:
  secretName: {{ $name }}-server
  commonName: {{ $name }}
  duration: {{ .Values.certManager.duration }}
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  usages: [digital signature, server auth]
  dnsNames:
    - {{ $name }}
    - {{ $name }}.{{ $namespace }}
    - {{ $name }}.{{ $namespace }}.svc
    - {{ $name }}.{{ $namespace }}.svc.{{ .Values.clusterDomain }}
    {{- range until (int .Values.replicas) }}
    - {{ $name }}-{{ . }}.{{ $name }}-nodes
    {{- end }}
    # For kubectl port-forward.
    - localhost
    {{- $addresses := list }}
    {{- range .Values.hosts }}
    {{- if regexMatch `^[0-9.]+$` . }}
    {{- $addresses = append $addresses . }}
    {{- else }}
    - {{ quote . }}
    {{- end }}
    {{- end }}
  {{- with $addresses }}
  ipAddresses: {{ toJson . }}
  {{- end }}
  issuerRef: {{- .Values.certManager.issuerRef | default (dict "name" (printf "%s-server-ca" $name)) | toYaml | nindent 4 }}
---
# All nodes share it, since the pods of a StatefulSet mount the same Secrets.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-peer
spec:
  secretName: {{ $name }}-peer
  commonName: {{ $name }}-nodes
  duration: {{ .Values.certManager.duration }}
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  usages: [digital signature, server auth, client auth]
  uris:
    {{- range until (int .Values.replicas) }}
    - mainstay:node:{{ $name }}-{{ . }}
    {{- end }}
  issuerRef:
    name: {{ $name }}-peer-ca
{{- else if .Values.certManager.issuerRef }}
{{- fail "certManager.issuerRef needs certManager.enabled" }}
{{- end }}
