{{/* The labels of every object. */}}
{{- define "quorate.labels" -}}
{{ include "quorate.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The labels that select all pods of the release. */}}
{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The DNS domain of the release's Services. */}}
{{- define "quorate.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Changes with every upgrade, also where `helm template` renders each as revision 1. */}}
{{- define "quorate.revision" -}}
{{ .Release.Revision }}-{{ list .Values .Chart.Version | toJson | sha256sum | trunc 6 }}
{{- end }}

{{- define "quorate.secret" -}}
{{ .Values.secret | default .Release.Name }}
{{- end }}

{{/*
The StatefulSets, as a YAML list under `sets`. The pods and the machines of quorate.toml are both
rendered from it. Storage has one StatefulSet per zone, because a StatefulSet cannot assign zones.
*/}}
{{- define "quorate.sets" -}}
sets:
{{- range $index, $zone := .Values.zones }}
  {{- $letter := index (list "a" "b" "c") $index }}
  - name: {{ $.Release.Name }}-storage-{{ $letter }}
    component: storage
    count: 2
    zone: {{ $zone | quote }}
    letter: {{ $letter }}
{{- end }}
{{- range $component := list "database" "replica" }}
  - name: {{ $.Release.Name }}-{{ $component }}
    component: {{ $component }}
    count: {{ (get $.Values $component).count }}
{{- end }}
{{- end }}
