# By default, a shard has three replicas in a cluster of any size, so only one node may be down.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "umbel.name" . }}
  labels:
    {{- include "umbel.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "umbel.selector" . | nindent 6 }}
