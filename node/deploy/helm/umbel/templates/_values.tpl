{{/* The names of the values that the chart ignores. A schema would also reject the upgrade of a release that has one. */}}
{{- define "umbel.unknownValues" -}}
{{- $service := list "type" "annotations" "externalTrafficPolicy" "ipFamilyPolicy" "ports" -}}
{{- $groups := dict
  "image" (list "repository" "tag" "pullPolicy" "pullSecrets")
  "clickhouse" (list "urls" "replicated" "database" "user" "passwordSecret" "caSecret" "whenUnavailable")
  "preflight" (list "enabled" "repairRevision")
  "storage" (list "size" "className")
  "resources" (list "requests" "limits" "claims")
  "service" $service
  "proxyService" $service
  "serviceMonitor" (list "enabled" "labels")
-}}
{{- $others := list
  "replicas" "shards" "bootstrapSecret" "tlsSecret" "deviceCaSecret" "backup" "backupSecret" "maintenance" "holdRelease"
  "ipv6" "config" "extraConfig" "extraEnv" "extraVolumes" "extraVolumeMounts" "onePodPerMachine" "spreadOverZones"
  "nodeAffinity" "nodeSelector" "tolerations" "podAnnotations"
-}}
{{- $ofParentCharts := list "global" "enabled" "tags" "exports" "nameOverride" "fullnameOverride" -}}

{{- $unknown := list -}}
{{- range $key, $value := .Values -}}
  {{- if hasKey $groups $key -}}
    {{- range $inner, $_ := $value -}}
      {{- if not (has $inner (get $groups $key)) }}{{ $unknown = append $unknown (printf "%s.%s" $key $inner) }}{{ end -}}
    {{- end -}}
  {{- else if not (or (has $key (concat $others $ofParentCharts)) (kindIs "invalid" $value)) -}}
    {{- $unknown = append $unknown $key -}}
  {{- end -}}
{{- end -}}

{{- range $key := list "service" "proxyService" -}}
  {{- $ports := deepCopy ((index $.Values $key).ports | default dict) -}}
  {{- range include "umbel.endpoints" $ | fromYamlArray }}{{ if eq .service $key }}{{ $_ := unset $ports .name }}{{ end }}{{ end -}}
  {{- range $name, $_ := $ports }}{{ $unknown = append $unknown (printf "%s.ports.%s" $key $name) }}{{ end -}}
{{- end -}}
{{- join ", " $unknown -}}
{{- end -}}
