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

{{/* Variables, because `extraConfig` can have its own [history], and pods of release 0.3 also read the ConfigMap. */}}
{{- define "umbel.clickhouseEnv" -}}
{{- if not (kindIs "slice" .urls) -}}
  {{- fail "clickhouse.urls must be a list: use --set 'clickhouse.urls={https://HOST:8443}'" -}}
{{- end -}}
{{- if and (gt (len .urls) 1) (not .replicated) -}}
  {{- fail "clickhouse.urls has several servers: set clickhouse.replicated=true" -}}
{{- end -}}
{{- $keys := dict "URLS" .urls "REPLICATED" .replicated "DATABASE" .database "USER" .user -}}
{{- if .passwordSecret }}{{ $_ := set $keys "PASSWORD_FILE" "/etc/umbel/clickhouse/password" }}{{ end -}}
{{- if .caSecret }}{{ $_ := set $keys "CA" "/etc/umbel/clickhouse/ca.crt" }}{{ end -}}
- { name: UMBEL__HISTORY__BACKEND, value: clickhouse }
- { name: UMBEL__HISTORY__WHEN_UNAVAILABLE, value: {{ .whenUnavailable | default "spool" | quote }} }
{{- range $key, $value := $keys }}
{{- if $value }}
- { name: UMBEL__HISTORY__CLICKHOUSE__{{ $key }}, value: {{ toJson $value | quote }} }
{{- end }}
{{- end }}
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
