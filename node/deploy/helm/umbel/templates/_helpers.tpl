{{/* Short enough for the suffixes that a StatefulSet adds to its labels. */}}
{{- define "umbel.name" -}}
{{- .Release.Name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "umbel.nodesHost" -}}
{{ include "umbel.name" . }}-nodes.{{ .Release.Namespace }}.svc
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
