# Number of nodes: 3 or more. Before you lower it, remove the nodes from the cluster. See docs/containers.md.
replicas: 3
# Number of shards. It cannot change after the first start.
shards: 64

image:
  # Required. Build the image from node/deploy/Dockerfile and push it to your registry.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Required. Name of a Secret whose key `secret` holds the bootstrap secret.
bootstrapSecret: ""
# Required. Name of a Secret with the server's `tls.crt` and `tls.key`, and with `ca.crt`, the CA of the devices.
tlsSecret: ""

# Additional sections of umbel.toml, such as [mqtt] or [[user]].
extraConfig: ""
# Additional environment variables. UMBEL__SECTION__KEY also overrides keys of the sections that the chart writes.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

storage:
  size: 20Gi
  # Default: the default storage class.
  className: ""

resources:
  requests:
    cpu: "1"
    memory: 2Gi

service:
  type: ClusterIP
  annotations: {}
  # For the types LoadBalancer and NodePort. `Local` preserves the addresses of the clients.
  externalTrafficPolicy: Local

serviceMonitor:
  # Needs the Prometheus Operator.
  enabled: false
  labels: {}

# Schedules at most one pod per machine. Disable it only for a trial: one machine could then hold a quorum.
onePodPerMachine: true
nodeSelector: {}
tolerations: []
podAnnotations: {}
