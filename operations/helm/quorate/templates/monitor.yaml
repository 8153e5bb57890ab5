{{- if (.Values.podMonitor).enabled }}
# Every pod is scraped, because each reports only its own disk.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
    {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: status
      authorization:
        type: Bearer
        credentials: { name: {{ include "quorate.secret" . | quote }}, key: status.token }
{{- end }}
