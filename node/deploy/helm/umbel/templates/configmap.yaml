{{- if lt (int .Values.replicas) 3 }}
{{- fail "replicas must be at least 3: a smaller cluster stops when one node fails" }}
{{- end }}
{{- $unknown := include "umbel.unknownValues" . }}
{{- if and $unknown (include "umbel.isInstall" .) }}
{{- fail (printf "unknown values: %s. `helm show values` lists the known ones. If `helm template` renders an existing release, add --is-upgrade" $unknown) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "umbel.name" . }}
  labels:
    {{- include "umbel.labels" . | nindent 4 }}
  {{- with $unknown }}
  # The warning for Argo CD and `helm template`, which do not show NOTES.txt.
  annotations:
    umbel.unknown-values: {{ quote . }}
  {{- end }}
data:
  # For the next preflight check, and for pods from an earlier chart. Other pods have their own copy.
  umbel.toml: |
    {{- $size := dict "cluster" (dict "expected_nodes" (int .Values.replicas)) }}
    {{- include "umbel.configWith" (list . $size) | trim | nindent 4 }}
  replicas: {{ int .Values.replicas | quote }}
  planned-memory: {{ include "umbel.plannedMemory" . | quote }}
  {{- with .Values.holdRelease }}
  hold-release: {{ quote . }}
  {{- end }}
  {{- if not (has (kindOf .Values.maintenance) (list "slice" "invalid")) }}
  {{- fail (printf "maintenance must be a list, not %v: use --set 'maintenance={0,1}' or --set-json 'maintenance=[]'" .Values.maintenance) }}
  {{- end }}
  {{- range .Values.maintenance }}
  {{- if not (has (toString .) (toStrings (until (int $.Values.replicas)))) }}
  {{- fail (printf "maintenance must list pod numbers below replicas, not %q" (toString .)) }}
  {{- end }}
  maintenance-{{ include "umbel.name" $ }}-{{ . }}: ""
  {{- end }}
