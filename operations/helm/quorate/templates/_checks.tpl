{{/* Refusals that need a hint. values.schema.json checks names, types and ranges. */}}
{{- define "quorate.check" -}}
{{- if ne (len .Values.zones) 3 }}
  {{- fail (printf "zones has %d entries, but the six copies need exactly 3 zones. Hint: list the zones with `kubectl get nodes --label-columns topology.kubernetes.io/zone`, and set three of them" (len .Values.zones)) }}
{{- end }}
{{- if and .Values.fuse.resource .Values.fuse.privileged }}
  {{- fail (printf "fuse.resource is %q and fuse.privileged is true, but only one may be set. Hint: with a device plugin, set fuse.privileged=false" .Values.fuse.resource) }}
{{- end }}
{{- if not (or .Values.fuse.resource .Values.fuse.privileged) }}
  {{- fail "neither fuse.resource nor fuse.privileged is set, but PostgreSQL needs /dev/fuse. Hint: set fuse.resource to the resource of a device plugin that provides it, or set fuse.privileged=true" }}
{{- end }}
{{- if eq .Values.image.tag "latest" }}
  {{- fail "image.tag is \"latest\", so any restart of a pod could change its version. Hint: set a fixed tag" }}
{{- end }}
{{- range $component := list "database" "replica" }}
  {{- if not (dig "resources" "limits" "memory" "" (get $.Values $component)) }}
    {{- fail (printf "%s.resources.limits.memory is not set, so PostgreSQL would size its caches from the whole Kubernetes node. Hint: set a limit, such as 4Gi" $component) }}
  {{- end }}
{{- end }}
{{- /* A machine's name may have 40 characters, and the longest suffix has 12. */}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,27}$" .Release.Name) }}
  {{- fail (printf "the release name %q cannot be used in names of Services and machines. Hint: use at most 28 lower-case letters, digits and hyphens, starting with a letter" .Release.Name) }}
{{- end }}
{{- end }}
