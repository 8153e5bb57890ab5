{{/* Where the pods of a StatefulSet may run. Takes `root`, `set` and the component's `values`. */}}
{{- define "quorate.placement" -}}
{{- $zone := "topology.kubernetes.io/zone" -}}
{{- $peers := include "quorate.selector" .root | fromYaml | merge (dict "quorate/set" .set.name) -}}
nodeSelector: {{ toJson .values.nodeSelector }}
tolerations: {{ toJson .values.tolerations }}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions:
            - key: {{ $zone }}
              operator: In
              values: {{ ternary (list .set.zone) .root.Values.zones (hasKey .set "zone") | toJson }}
{{- if eq .set.component "database" }}
  # The primary and its standby must not fail together.
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: {{ $zone }}
        labelSelector: { matchLabels: {{ toJson $peers }} }
{{- else }}
# Not required, so that three Kubernetes nodes are enough: the volume survives the loss of a zone.
topologySpreadConstraints:
  {{- range list $zone "kubernetes.io/hostname" }}
  - topologyKey: {{ . }}
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: { matchLabels: {{ toJson $peers }} }
  {{- end }}
{{- end }}
{{- end }}
