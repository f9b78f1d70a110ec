{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "umbel.name" . }}
  labels:
    {{- include "umbel.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # The alert rules expect job="umbel".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "umbel.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: monitoring
      interval: 15s
{{- end }}
