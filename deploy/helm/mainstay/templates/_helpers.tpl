{{/* Kubernetes limits the name of a CronJob, RELEASE-backup, to 52 characters. */}}
{{- define "mainstay.name" -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,43}[a-z0-9])?$" .Release.Name) -}}
{{- fail (printf "the release name %q must begin with a letter, and have at most 45 letters, digits and hyphens" .Release.Name) -}}
{{- end -}}
{{- .Release.Name -}}
{{- end -}}

{{- define "mainstay.image" -}}
{{- printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote -}}
{{- end -}}

{{/* The `job` label of this cluster's metrics. */}}
{{- define "mainstay.job" -}}
mainstay/{{ .Release.Namespace }}/{{ include "mainstay.name" . }}
{{- end -}}

{{/* What the pods of the nodes and of the backups have in common. */}}
{{- define "mainstay.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- end -}}

{{- define "mainstay.containerSecurity" -}}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities:
    drop: [ALL]
{{- end -}}

{{/* The spec of a claim, from `storage` or `backup.storage`. */}}
{{- define "mainstay.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .size }}
{{- end -}}

{{- define "mainstay.settings" -}}
{{- $name := include "mainstay.name" . -}}
{{- $any := ternary "[::]" "0.0.0.0" .Values.ipv6 -}}
# Configuration shared by all nodes. `mainstay config example` prints all settings.
# Where pods have IPv6 addresses, both ports listen on [::].
listen = "{{ $any }}:7233"
peer-listen = "{{ $any }}:7333"
ui-port = 8233
metrics-port = 9233
log-format = "json"
{{- with .Values.hosts }}
ui-allowed-host = {{ toJson . }}
{{- end }}

# Bootstraps a new cluster. Scaling up needs no change here: additional nodes join through these addresses.
join = [{{ range $n := until 3 }}{{ if $n }}, {{ end }}"{{ $name }}-{{ $n }}.{{ $name }}-nodes:7333"{{ end }}]
bootstrap-expect = 3
{{- with .Values.settings }}

{{ trim . }}
{{- end }}
{{- end -}}
