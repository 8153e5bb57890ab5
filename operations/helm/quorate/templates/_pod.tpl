{{/* A pod that runs one machine of quorate.toml. Takes `root`, `set` and the component's `values`. */}}
{{- define "quorate.pod" -}}
{{- $fuse := .root.Values.fuse -}}
{{- $postgres := ne .set.component "storage" -}}
{{- $resources := deepCopy .values.resources -}}
{{- if and $postgres $fuse.resource }}
  {{- $_ := set $resources.limits $fuse.resource 1 }}
{{- end -}}
automountServiceAccountToken: false
# The variables of a Service named quorate-... would look like Quorate's own settings.
enableServiceLinks: false
terminationGracePeriodSeconds: {{ .root.Values.terminationGracePeriodSeconds | default 300 }}
{{ include "quorate.identity" .root }}
containers:
  - name: quorate
    {{- include "quorate.image" .root | nindent 4 }}
    # A subdirectory, because the root of a disk belongs to root and may hold lost+found.
    args: [serve, --dir, /var/lib/quorate/data, --log-format, json]
    env:
      # Commands that run through `kubectl exec` use this too.
      - { name: QUORATE_CONFIG, value: /etc/quorate/quorate.toml }
      # The AppArmor profile of an Ubuntu host lets fusermount3 mount here, but not below /run.
      - { name: QUORATE_RUNTIME_DIR, value: /mnt/quorate }
      - name: QUORATE_MACHINE
        valueFrom: { fieldRef: { fieldPath: metadata.name } }
    ports:
      - { name: api, containerPort: 7443 }
      - { name: status, containerPort: 7400 }
      {{- if $postgres }}
      - { name: primary, containerPort: 5432 }
      - { name: replicas, containerPort: 5433 }
      {{- end }}
    terminationMessagePolicy: FallbackToLogsOnError
    readinessProbe:
      httpGet: { path: /serving, port: status }
      periodSeconds: 2
      timeoutSeconds: 5
    # Not /health or /serving: they fail during an outage, and a restart would interrupt the recovery.
    livenessProbe:
      # Only a request from the pod itself needs no token.
      exec:
        command: [curl, --fail, --silent, --noproxy, "*", --output, /dev/null, "127.0.0.1:7400/"]
      periodSeconds: 20
      timeoutSeconds: 10
      failureThreshold: 6
    resources: {{ toJson $resources }}
    securityContext:
      readOnlyRootFilesystem: true
      {{- if not $postgres }}
      allowPrivilegeEscalation: false
      capabilities: { drop: [ALL] }
      {{- else if $fuse.privileged }}
      privileged: true
      {{- else }}
      # Only the set-user-ID program fusermount3 gains the capability. Quorate and PostgreSQL run
      # without any.
      allowPrivilegeEscalation: true
      capabilities: { drop: [ALL], add: [SYS_ADMIN] }
      # The runtime's default profile forbids all mounts.
      appArmorProfile: { type: Unconfined }
      {{- end }}
    volumeMounts:
      - { name: data, mountPath: /var/lib/quorate }
      - { name: configuration, mountPath: /etc/quorate, readOnly: true }
      - { name: run, mountPath: /mnt/quorate }
      {{- if $postgres }}
      - { name: tmp, mountPath: /tmp }
      - { name: var-tmp, mountPath: /var/tmp }
      - { name: shm, mountPath: /dev/shm }
      {{- end }}
volumes:
  - name: configuration
    projected:
      defaultMode: 0440
      sources:
        - configMap: { name: {{ .root.Release.Name }} }
        - secret:
            name: {{ include "quorate.secret" .root | quote }}
            items:
              - { key: postgres.password, path: postgres.password }
              {{- range list "ca" "node" "operator" "postgres" "reader" "writer" }}
              - { key: {{ . }}.pem, path: certificates/{{ . }}.pem }
              {{- end }}
        # Without this key, each pod generates a token of its own.
        - secret:
            name: {{ include "quorate.secret" .root | quote }}
            optional: true
            items:
              - { key: status.token, path: status.token }
        {{- if and $postgres .root.Values.backup.secret }}
        - secret:
            name: {{ .root.Values.backup.secret | quote }}
            items:
              - { key: credentials, path: backup/credentials }
              {{- if .root.Values.backup.encrypted }}
              - { key: key, path: backup/key }
              {{- end }}
        {{- end }}
  - { name: run, emptyDir: {} }
  {{- if $postgres }}
  - { name: tmp, emptyDir: {} }
  # PostgreSQL's temporary files and tables.
  - { name: var-tmp, emptyDir: {} }
  # Parallel queries need more than the default of 64 MiB.
  - { name: shm, emptyDir: { medium: Memory } }
  {{- end }}
{{- end }}

{{/* The user and the pull secrets of every pod. */}}
{{- define "quorate.identity" -}}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 7000
  runAsGroup: 7000
  fsGroup: 7000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "quorate.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}
