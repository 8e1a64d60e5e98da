{{/* Kubernetes limits the name of a CronJob, RELEASE-backup, to 52 characters. */}}
{{- define "mainstay.name" -}}
{{- $name := .Values.fullnameOverride | default .Release.Name -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,43}[a-z0-9])?$" $name) -}}
{{- fail (printf "the release name or fullnameOverride %q must begin with a letter, and have at most 45 letters, digits and hyphens" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "mainstay.image" -}}
{{- printf "%s:%s@%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) (.Values.image.digest | default "") | trimSuffix "@" | quote -}}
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

{{/* The nodes' memory request in MiB, and at least the smallest budget that a node takes. */}}
{{- define "mainstay.requestedMiB" -}}
{{- $request := toString .Values.resources.requests.memory -}}
{{- $unit := regexFind "[A-Za-z]+$" $request -}}
{{- $bytes := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- if not (hasKey $bytes $unit) -}}
{{- fail (printf "resources.requests.memory must be a quantity such as 1Gi, got %q" $request) -}}
{{- end -}}
{{- divf (mulf (trimSuffix $unit $request | float64) (get $bytes $unit)) 1048576 | int64 | max 256 -}}
{{- end -}}

{{/* The settings that declare `namespaces`. Each value begins with the name of its namespace. */}}
{{- define "mainstay.declarations" -}}
{{- $names := list }}{{ $retentions := list }}{{ $data := list }}{{ $attributes := list -}}
{{- range $namespace := .Values.namespaces -}}
{{- $names = append $names .name -}}
{{- with .retention }}{{ $retentions = append $retentions (printf "%s:%s" $namespace.name .) }}{{ end -}}
{{- range $key, $value := .data }}{{ $data = append $data (printf "%s:%s=%s" $namespace.name $key $value) }}{{ end -}}
{{- range $key, $type := .searchAttributes }}{{ $attributes = append $attributes (printf "%s:%s=%s" $namespace.name $key $type) }}{{ end -}}
{{- end -}}
namespace = {{ toJson $names }}
{{- with $retentions }}
namespace-retention = {{ toJson . }}
{{- end }}
{{- with $data }}
namespace-data = {{ toJson . }}
{{- end }}
{{- with $attributes }}
search-attribute = {{ toJson . }}
{{- end }}
{{- end -}}

{{- define "mainstay.ownSettings" -}}
{{- $name := include "mainstay.name" . -}}
{{- $any := ternary "[::]" "0.0.0.0" .Values.ipv6 -}}
# Configuration shared by all nodes. `mainstay config example` prints all settings.
# Where pods have IPv6 addresses, both ports listen on [::].
listen = "{{ $any }}:7233"
peer-listen = "{{ $any }}:7333"
ui-port = 8233
metrics-port = 9233
log-format = "json"
{{- if and ((.Values.resources).requests).memory (not ((.Values.resources).limits).memory) }}
# The pods' memory request: Kubernetes evicts pods above their request first. Change the two together.
memory-budget = "{{ include "mainstay.requestedMiB" . }}MiB"
{{- end }}
{{- with .Values.hosts }}
ui-allowed-host = {{ toJson . }}
{{- end }}
{{- if (.Values.http).enabled }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
http-port = 7243
http-allowed-hosts = {{ concat (list $name $service (print $service ".svc") (print $service ".svc." .Values.clusterDomain)) .Values.hosts | toJson }}
{{- end }}
{{- if .Values.namespaces }}
{{ include "mainstay.declarations" . }}
{{- end }}

# Bootstraps a new cluster. Scaling up needs no change here: additional nodes join through these addresses.
join = [{{ range $n := until 3 }}{{ if $n }}, {{ end }}"{{ $name }}-{{ $n }}.{{ $name }}-nodes:7333"{{ end }}]
bootstrap-expect = 3
{{- end -}}

{{/* Without the keys that `settings` has, as `log-format` or as `format` in the table `[log]`. */}}
{{- define "mainstay.settings" -}}
{{- $kept := list -}}
{{- range splitList "\n" (include "mainstay.ownSettings" .) -}}
{{- $key := regexFind "^[a-z-]+" . -}}
{{- $parts := splitn "-" 2 $key -}}
{{- $given := printf `(?m)^\s*%s\s*=|^\[%s\].*\n(([^\[\n].*)?\n)*\s*%s\s*=` $key $parts._0 ($parts._1 | default "") -}}
{{- if not (and $key (regexMatch $given $.Values.settings)) -}}
{{- $kept = append $kept . -}}
{{- else if regexMatch "(listen|port)$" $key -}}
{{- fail (printf "settings must not have %s: the Services and probes depend on the chart's value" $key) -}}
{{- else if regexMatch "^(namespace|search-attribute)" $key -}}
{{- fail (printf "settings must not have %s: it would replace what namespaces declares" $key) -}}
{{- end -}}
{{- end -}}
{{- join "\n" $kept -}}
{{- with .Values.settings }}

{{ trim . }}
{{- end }}
{{- end -}}
