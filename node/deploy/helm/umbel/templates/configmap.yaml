{{- if lt (int .Values.replicas) 3 }}
{{- fail "replicas must be at least 3: a smaller cluster stops when one node fails" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "umbel.name" . }}
  labels:
    {{- include "umbel.labels" . | nindent 4 }}
data:
  umbel.toml: |
    {{- include "umbel.config" . | nindent 4 }}
    expected_nodes = {{ int .Values.replicas }}
  {{- if not (has (kindOf .Values.maintenance) (list "slice" "invalid")) }}
  {{- fail (printf "maintenance must be a list, not %v: use --set 'maintenance={0,1}' or --set-json 'maintenance=[]'" .Values.maintenance) }}
  {{- end }}
  {{- range .Values.maintenance }}
  {{- if not (has (toString .) (toStrings (until (int $.Values.replicas)))) }}
  {{- fail (printf "maintenance must list pod numbers below replicas, not %q" (toString .)) }}
  {{- end }}
  maintenance-{{ include "umbel.name" $ }}-{{ . }}: ""
  {{- end }}
