# Gives each pod the stable host name that quorate.toml lists.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-pods
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Pods must reach each other to become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - { name: api, port: 7443, targetPort: api }
{{- range $name, $port := dict "primary" 5432 "replicas" 5433 }}
---
# Every selected pod forwards to the right server, so a failover changes no label.
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ $name }}
  labels:
    {{- include "quorate.labels" $ | nindent 4 }}
  annotations:
    {{- toYaml $.Values.service.annotations | nindent 4 }}
spec:
  type: {{ $.Values.service.type }}
  {{- if ne $.Values.service.type "ClusterIP" }}
  # Keeps the client's address, which clients.allow and clients.deny refer to.
  externalTrafficPolicy: Local
  {{- end }}
  selector:
    {{- include "quorate.selector" $ | nindent 4 }}
    quorate/endpoints: "true"
  ports:
    - { name: postgres, port: {{ $port }}, targetPort: {{ $name }} }
{{- end }}
---
# The console and the metrics, which need the status token.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-status
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  # The status matters most while the pods are not ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.selector" . | nindent 4 }}
    app.kubernetes.io/component: database
  ports:
    - { name: http, port: 7400, targetPort: status }
