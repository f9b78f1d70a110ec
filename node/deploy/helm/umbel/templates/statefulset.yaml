apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "umbel.name" . }}
  labels:
    {{- include "umbel.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "umbel.name" . }}-nodes
  replicas: {{ int .Values.replicas }}
  # No pod becomes ready alone, so all must start together. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Gives the replicas of a restarted node time to catch up before the next node stops.
  minReadySeconds: 30
  selector:
    matchLabels:
      {{- include "umbel.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "umbel.labels" . | nindent 8 }}
      annotations:
        # Part of the pod, so that a node that restarts keeps its configuration until the rolling update replaces the pod.
        umbel.toml: {{ include "umbel.config" . | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "umbel.podSpec" . | nindent 6 }}
      {{- include "umbel.volumes" . | nindent 6 }}
      # Longer than `node.drain`.
      terminationGracePeriodSeconds: 45
      {{- if .Values.spreadOverZones }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              {{- include "umbel.selector" . | nindent 14 }}
      {{- end }}
      affinity:
        nodeAffinity: {{ toJson .Values.nodeAffinity }}
        {{- if .Values.onePodPerMachine }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "umbel.selector" . | nindent 18 }}
        {{- end }}
      containers:
        - name: umbel
          {{- include "umbel.container" . | nindent 10 }}
          {{- include "umbel.volumeMounts" . | nindent 10 }}
          args: [node, --config, /etc/umbel/umbel.toml]
          env:
            {{- include "umbel.env" . | nindent 12 }}
          ports:
            {{- range include "umbel.endpoints" . | fromYamlArray }}
            - { name: {{ quote .name }}, containerPort: {{ .port }}, protocol: {{ .protocol }} }
            {{- end }}
          # A node reads all of its state before it opens its ports. This allows 15 minutes.
          startupProbe:
            httpGet: { path: /livez, port: monitoring }
            periodSeconds: 2
            failureThreshold: 450
          livenessProbe:
            httpGet: { path: /livez, port: monitoring }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: monitoring }
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson .Values.resources }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
