{{- include "quorate.check" . -}}
{{- $file := include "quorate.toml" . }}
{{- range $set := (include "quorate.sets" . | fromYaml).sets }}
{{- $values := get $.Values $set.component }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set.name }}
  labels:
    {{- include "quorate.labels" $ | nindent 4 }}
  annotations:
    quorate/revision: {{ include "quorate.revision" $ | quote }}
    quorate/size: {{ $values.size }}
spec:
  serviceName: {{ $.Release.Name }}-pods
  replicas: {{ $set.count }}
  # No pod becomes ready before the others have started.
  podManagementPolicy: Parallel
  # The Job of rollout.yaml replaces the pods.
  updateStrategy: { type: OnDelete, rollingUpdate: null }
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
        quorate/configuration: {{ $file | sha256sum | quote }}
        quorate/replicas: {{ regexFindAll "\nreplicas = 1" $file -1 | len | quote }}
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
        {{- /* A template cannot change, so the Job grows the claims themselves. */}}
        {{- $size := $values.size }}
        {{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace $set.name }}
          {{- $size = (first .spec.volumeClaimTemplates).spec.resources.requests.storage }}
        {{- end }}
        resources: { requests: { storage: {{ $size }} } }
{{- end }}
