{{- $endpoints := include "umbel.endpoints" . | fromYamlArray -}}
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
    {{- range $endpoints }}
    {{- if eq .service "nodes" }}
    - { name: {{ .name }}, port: {{ .port }}, targetPort: {{ .name }}, protocol: {{ .protocol }} }
    {{- end }}
    {{- end }}
{{- /* Two Services, because a load balancer sends the PROXY header to all ports of a Service. */}}
{{- range $key, $suffix := dict "service" "" "proxyService" "-proxy" }}
{{- /* `--reuse-values` omits the defaults of values that the previous chart lacked. */}}
{{- $service := index $.Values $key | default dict }}
{{- $type := $service.type | default "ClusterIP" }}
{{- $ports := list }}
{{- range $endpoint := $endpoints }}
  {{- $default := or .isSecure (eq $type "ClusterIP") | ternary .port 0 }}
  {{- $override := index ($service.ports | default dict) .name }}
  {{- $port := kindIs "invalid" $override | ternary $default $override | int }}
  {{- if and $port (eq .service $key) }}
    {{- /* Kubernetes would reject only the Service, and Helm would still replace the pods. */}}
    {{- range $ports }}
      {{- if eq .port $port }}
        {{- fail (printf "%s and %s both use port %d of the Service: give one another number in %s.ports, or 0 to omit it" .name $endpoint.name $port $key) }}
      {{- end }}
    {{- end }}
    {{- $ports = append $ports (dict "name" .name "port" $port "targetPort" .name) }}
  {{- end }}
{{- end }}
{{- if $ports }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "umbel.name" $ }}{{ $suffix }}
  labels:
    {{- include "umbel.labels" $ | nindent 4 }}
  {{- with $service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $type }}
  {{- with $service.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  {{- if ne $type "ClusterIP" }}
  externalTrafficPolicy: {{ $service.externalTrafficPolicy | default "Local" }}
  {{- end }}
  selector:
    {{- include "umbel.selector" $ | nindent 4 }}
  ports:
    {{- toYaml $ports | nindent 4 }}
{{- end }}
{{- end }}
