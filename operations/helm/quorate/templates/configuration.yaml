{{- include "quorate.check" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    # Like the claims, whose volume ID it has.
    helm.sh/resource-policy: keep
data:
  quorate.toml: |
    volume = {{ include "quorate.volume" . | quote }}
    {{- include "quorate.toml" . | nindent 4 }}
