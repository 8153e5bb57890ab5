{{- include "quorate.check" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
data:
  quorate.toml: |
    {{- include "quorate.toml" . | nindent 4 }}
