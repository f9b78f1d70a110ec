# Resolves to all pods. A pod is not ready before it has found the others, so the name includes pods that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "umbel.name" . }}-nodes
  labels:
    {{- include "umbel.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "umbel.selector" . | nindent 4 }}
  ports:
    - { name: cluster, port: 7400, targetPort: cluster }
    - { name: gossip, port: 7400, targetPort: gossip, protocol: UDP }
    - { name: monitoring, port: 9464, targetPort: monitoring }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "umbel.name" . }}
  labels:
    {{- include "umbel.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  selector:
    {{- include "umbel.selector" . | nindent 4 }}
  ports:
    - { name: mqtts, port: 8883, targetPort: mqtts }
    - { name: apps, port: 8884, targetPort: apps }
    - { name: api, port: 8444, targetPort: api }
