{{- /* One eviction at a time leaves five storage nodes, so writes survive a failure during a drain. */}}
{{- range $component := list "storage" "database" "replica" }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $.Release.Name }}-{{ $component }}
  labels:
    {{- include "quorate.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  {{- /* Without a writer no storage pod is ready, and the next writer needs four of them. */}}
  unhealthyPodEvictionPolicy: {{ ternary "IfHealthyBudget" "AlwaysAllow" (eq $component "storage") }}
  selector:
    matchLabels:
      {{- include "quorate.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
{{- end }}
