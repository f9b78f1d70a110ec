{{/*
umbel.toml: the defaults, then `extraConfig`, then `config`. It lacks `expected_nodes`, because only empty nodes read
that key, and scaling must not restart the others.
*/}}
{{- define "umbel.config" -}}
{{- $config := include "umbel.defaultConfig" . | fromToml -}}
{{- $extra := include "umbel.extraConfig" . | fromToml -}}
{{- with $extra.Error }}{{ fail (printf "extraConfig is not valid TOML: %s" .) }}{{ end -}}

{{- range list $extra (.Values.config | default dict | deepCopy) -}}
  {{- range $section, $value := . -}}
    {{- if kindIs "slice" $value -}}
      {{- include "umbel.mergeByName" (dict "config" $config "section" $section "entries" $value) -}}
    {{- else if and $value (has $section (list "listener" "user")) -}}
      {{- fail (printf "config.%s must be a list of entries, each with a name" $section) -}}
    {{- else if $value -}}
      {{- $_ := mergeOverwrite $config (dict $section $value) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- $seed := printf "%s:%s" (include "umbel.nodesHost" .) (include "umbel.port" $config.cluster.bind) -}}
{{- $_ := set $config.cluster "seeds" ($config.cluster.seeds | default (list $seed)) -}}
{{- include "umbel.toml" $config -}}
{{- end -}}

{{/* As in the chart of 0.4, the keys before the first section of `extraConfig` belong to the listener `apps`. */}}
{{- define "umbel.extraConfig" -}}
[[listener]]
name = "apps"
{{ .Values.extraConfig | default "" }}
{{- end -}}

{{/* Merges entries into a list such as [[listener]]. An entry whose `bind` is off leaves the list. */}}
{{- define "umbel.mergeByName" -}}
{{- $merged := get .config .section | default list -}}
{{- range $entry := .entries -}}
  {{- $existing := dict -}}
  {{- range $merged }}{{ if eq (toString .name) (toString $entry.name) }}{{ $existing = . }}{{ end }}{{ end -}}
  {{- if not $existing }}{{ $merged = append $merged $existing }}{{ end -}}
  {{- $_ := mergeOverwrite $existing $entry -}}
  {{- if has $entry.bind (list "off" false) }}{{ $merged = without $merged $existing }}{{ end -}}
{{- end -}}
{{- $_ := set .config .section $merged -}}
{{- end -}}

{{- define "umbel.defaultConfig" -}}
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
shards = {{ int .Values.shards }}
bootstrap_secret_file = "/etc/umbel/bootstrap/secret"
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
