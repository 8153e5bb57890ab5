{{/*
The volume ID. A new installation gets a random one, because regions must differ. Without an API
server, and for the claims of an uninstalled 0.1.0, it follows from the namespace and the release.
*/}}
{{- define "quorate.volume" -}}
{{- $namespace := .Release.Namespace }}
{{- $file := lookup "v1" "ConfigMap" $namespace .Release.Name | dig "data" "quorate.toml" "" }}
{{- $kept := regexFind "^volume = \"[0-9a-f]+" $file | trimPrefix "volume = \"" }}
{{- $claims := lookup "v1" "PersistentVolumeClaim" $namespace "" }}
{{- $hasData := contains (printf "\"data-%s-storage-" .Release.Name) (toJson $claims) }}
{{- if and $kept $hasData .Values.volume (ne $kept .Values.volume) }}
  {{- fail (printf "volume is %q, but the claims of this release hold volume %s. Hint: remove the value, or choose another release name" .Values.volume $kept) }}
{{- end }}
{{- $seed := ternary (printf "%s/%s" $namespace .Release.Name) uuidv4 (or $hasData (empty $claims)) }}
{{- coalesce .Values.volume $kept ($seed | sha256sum | trunc 12) }}
{{- end }}

{{/* The rest of quorate.toml, with one machine for each pod that exists or is reserved. */}}
{{- define "quorate.toml" -}}
{{- $names := .Values.clients.names }}
{{- range $service := list "primary" "replicas" }}
  {{- $name := printf "%s-%s" $.Release.Name $service }}
  {{- $qualified := printf "%s.%s" $name $.Release.Namespace }}
  {{- $full := printf "%s.%s" $name (include "quorate.domain" $) }}
  {{- $names = concat $names (list $name $qualified (print $qualified ".svc") $full) }}
{{- end -}}
client_names = {{ toJson $names }}

[storage]
{{- with .Values.storage.backtrackWindowLsns }}
backtrack_window_lsns = {{ int64 . }}
{{- end }}
{{- with .Values.storage.memoryMib }}
memory_mib = {{ int64 . }}
{{- end }}

[repair]
replace_after = {{ .Values.storage.replaceAfter | default "365d" | toJson }}

[database]
allow = {{ .Values.clients.allow | toJson }}
deny = {{ .Values.clients.deny | toJson }}
{{- with .Values.database.pauseAfter }}
pause_after = {{ toJson . }}
{{- end }}
{{- with .Values.database.backtrackWindow }}
backtrack_window = {{ toJson . }}
{{- end }}
{{- with .Values.database.backtrackBudget }}
backtrack_budget = {{ toJson . }}
{{- end }}
{{- if .Values.database.secondary }}
secondary = true
{{- end }}

[compute]
{{- with .Values.database.instanceSize }}
size = {{ toJson . }}
{{- end }}
{{- with .Values.replica.instanceSize }}
replica_size = {{ toJson . }}
{{- end }}
{{- with .Values.replica.autoscale }}
replica_count = {{ toJson . }}
{{- end }}
{{- with .Values.backup.url }}

[backup]
url = {{ toJson . }}
retention = {{ toJson $.Values.backup.retention }}
{{- include "quorate.repository" $ }}
{{- end }}
{{- with .Values.restore.url }}

[restore]
{{- range $key := list "to" "snapshot" }}
{{- with get $.Values.restore $key }}
{{ $key }} = {{ toJson . }}
{{- end }}
{{- end }}

[restore.from]
url = {{ toJson . }}
{{- include "quorate.repository" $ }}
{{- end }}
{{- range $set := (include "quorate.sets" . | fromYaml).sets }}
{{- $reserved := ternary $.Values.replica.reserved 0 (eq $set.component "replica") }}
{{- range $ordinal := until (int (max $set.count $reserved)) }}

[[machine]]
name = "{{ $set.name }}-{{ $ordinal }}"
host = "{{ $set.name }}-{{ $ordinal }}.{{ $.Release.Name }}-pods.{{ include "quorate.domain" $ }}"
{{- if eq $set.component "storage" }}
zone = "{{ $set.letter }}" # {{ $set.zone }}
nodes = 1
writer = false
{{- else }}
{{- /* The scheduler chooses the zone of these pods. */}}
zone = "any"
nodes = 0
{{- if eq $set.component "database" }}
priority = 1
{{- else }}
optional = true
replicas = 1
{{ ternary "priority = 2" "writer = false" $.Values.replica.promotable }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* How the pods reach a backup repository. */}}
{{- define "quorate.repository" -}}
{{- $_ := required "backup.secret must name a Secret with the bucket's credentials" .Values.backup.secret }}
credentials_file = "backup/credentials"
{{- if .Values.backup.encrypted }}
key_file = "backup/key"
{{- end }}
{{- range $key := list "endpoint" "region" }}
{{- with get $.Values.backup $key }}
{{ $key }} = {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}
