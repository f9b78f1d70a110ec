kind: profile
name: faces
spec:
  description: Face-recognition boxes. They speak HTTP, so there are no topics to map.
  type: face-box
  heartbeat: 30s
