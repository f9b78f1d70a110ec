{{/* Short enough for the suffixes that a StatefulSet adds to its labels. */}}
{{- define "umbel.name" -}}
{{- .Release.Name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "umbel.selector" -}}
app.kubernetes.io/name: umbel
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "umbel.labels" -}}
{{ include "umbel.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* A value of [backup] in TOML. Helm parses digits as a number, and `--set key={}` as a list with one empty text. */}}
{{- define "umbel.backupValue" -}}
{{- if eq .key "include" -}}
  {{- .value | default list | toStrings | compact | toJson -}}
{{- else if has .key (list "keep" "encrypt" "s3_virtual_host") -}}
  {{- .value | toJson | trimAll "\"" -}}
{{- else if kindIs "float64" .value -}}
  {{- /* A values file and --reuse-values yield floats, which are exact up to 15 digits. */ -}}
  {{- if not (regexMatch "^[0-9]{1,15}$" (toJson .value)) -}}
    {{- fail (printf "backup.%s is a number that may have lost digits: put it in quotes, or use --set-string" .key) -}}
  {{- end -}}
  {{- .value | toJson | quote -}}
{{- else -}}
  {{- .value | toString | toJson -}}
{{- end -}}
{{- end -}}

{{/* umbel.toml without `expected_nodes`. Only empty nodes read that key, so scaling must not restart the others. */}}
{{- define "umbel.config" -}}
{{- $any := ternary "[::]" "0.0.0.0" (.Values.ipv6 | default false) -}}
[node]
# A subdirectory, because the root of the volume belongs to root.
data_dir = "/var/lib/umbel/data"

[monitoring]
bind = "{{ $any }}:9464"

[api]
bind = "{{ $any }}:8444"

[tls]
ca = "/etc/umbel/tls/ca.crt"
certificate = "/etc/umbel/tls/tls.crt"
key = "/etc/umbel/tls/tls.key"

[[listener]]
name = "mqtts"
kind = "tls"
bind = "{{ $any }}:8883"
identity = "certificate"

[[listener]]
name = "apps"
kind = "tls"
bind = "{{ $any }}:8884"
identity = "password"

{{ .Values.extraConfig }}
{{- with .Values.backup }}

[backup]
{{- range $key, $value := . }}
{{- if not (kindIs "invalid" $value) }}
{{ $key }} = {{ include "umbel.backupValue" (dict "key" $key "value" $value) }}
{{- end }}
{{- end }}
{{- end }}

[cluster]
bind = "{{ $any }}:7400"
seeds = ["{{ include "umbel.name" . }}-nodes.{{ .Release.Namespace }}.svc:7400"]
shards = {{ int .Values.shards }}
bootstrap_secret_file = "/etc/umbel/bootstrap/secret"
{{- end -}}
