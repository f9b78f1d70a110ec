{{- if ne (toString (.Values.preflight).enabled) "false" }}
{{- $config := include "umbel.config" . | fromToml }}
{{- /* A rollback runs the hook that Helm stored with the target revision. */}}
{{- range $action := list "upgrade" "rollback" }}
{{- with $ }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "umbel.name" . }}-pre{{ $action }}
  # Not the labels of the nodes: the Services and the disruption budget must not select this pod.
  labels:
    app.kubernetes.io/name: umbel-preflight
    app.kubernetes.io/instance: {{ .Release.Name | quote }}
  annotations:
    helm.sh/hook: pre-{{ $action }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed,hook-succeeded
    umbel.toml: {{ include "umbel.config" . | quote }}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  affinity:
    nodeAffinity: {{ toJson .Values.nodeAffinity }}
  {{- include "umbel.podSpec" . | nindent 2 }}
    - { name: data, emptyDir: {} }
  containers:
    - name: preflight
      {{- include "umbel.container" . | nindent 6 }}
      command: [bash, -c, {{ .Files.Get "preflight.sh" | quote }}]
      env:
        {{- include "umbel.env" . | nindent 8 }}
        {{- range $name, $value := dict
          "ACTION" $action
          "NAME" (include "umbel.name" .)
          "NODES_HOST" (include "umbel.nodesHost" .)
          "MONITORING_PORT" (include "umbel.port" $config.monitoring.bind)
          "REPLICAS" (int .Values.replicas)
          "MAINTENANCE" (.Values.maintenance | default list | toStrings | uniq | sortAlpha | join " ")
          "SHARDS" (int $config.cluster.shards)
          "REVISION" .Release.Revision
          "REPAIR_REVISION" (int (.Values.preflight).repairRevision)
        }}
        - { name: PREFLIGHT_{{ $name }}, value: {{ quote $value }} }
        {{- end }}
      terminationMessagePolicy: FallbackToLogsOnError
      resources:
        requests: { cpu: 100m, memory: 256Mi }
        limits: { cpu: 100m, memory: 256Mi }
{{- end }}
{{- end }}
{{- end }}
