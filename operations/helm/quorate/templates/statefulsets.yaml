{{- include "quorate.check" . -}}
{{- range $set := (include "quorate.sets" . | fromYaml).sets }}
{{- $values := get $.Values $set.component }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set.name }}
  labels:
    {{- include "quorate.labels" $ | nindent 4 }}
spec:
  serviceName: {{ $.Release.Name }}-pods
  replicas: {{ $set.count }}
  # No pod becomes ready before the others have started.
  podManagementPolicy: Parallel
  {{- if eq $set.component "storage" }}
  # Rolling updates of the three zones would stop three nodes at once, and writes need four of six.
  updateStrategy: { type: OnDelete }
  {{- else }}
  # A ready pod forwards connections, but its standby or replica may still be starting.
  minReadySeconds: 30
  {{- end }}
  selector:
    matchLabels:
      {{- include "quorate.selector" $ | nindent 6 }}
      quorate/set: {{ $set.name }}
  template:
    metadata:
      labels:
        {{- include "quorate.labels" $ | nindent 8 }}
        app.kubernetes.io/component: {{ $set.component }}
        quorate/set: {{ $set.name }}
        quorate/endpoints: {{ ne $set.component "storage" | quote }}
      annotations:
        # A pod reads quorate.toml when it starts.
        quorate/configuration: {{ include "quorate.toml" $ | sha256sum | quote }}
    spec:
      {{- $context := dict "root" $ "set" $set "values" $values }}
      {{- include "quorate.placement" $context | nindent 6 }}
      {{- include "quorate.pod" $context | nindent 6 }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $values.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: { requests: { storage: {{ $values.size }} } }
{{- end }}
