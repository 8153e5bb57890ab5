{{- $name := printf "%s-rollout" .Release.Name -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
---
{{- $pods := list }}
{{- $claims := list }}
{{- range $set := (include "quorate.sets" . | fromYaml).sets }}
  {{- range $ordinal := until (int (ternary 15 3 (eq $set.component "replica"))) }}
    {{- $pods = append $pods (printf "%s-%d" $set.name $ordinal) }}
    {{- $claims = append $claims (printf "data-%s-%d" $set.name $ordinal) }}
  {{- end }}
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], verbs: [list] }
  - { apiGroups: [""], resources: [pods, persistentvolumeclaims], verbs: [list] }
  - { apiGroups: [""], resources: [pods], verbs: [delete], resourceNames: {{ toJson $pods }} }
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [patch]
    resourceNames: {{ toJson $claims }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects: [{ kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }} }]
---
# Not a hook: Helm must delete the last revision's Job, and must not time out while nodes catch up.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ include "quorate.revision" . }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  podReplacementPolicy: Failed
  template:
    metadata:
      labels: { quorate/rollout: {{ quote .Release.Name }} }
    spec:
      serviceAccountName: {{ $name }}
      restartPolicy: OnFailure
      nodeSelector: {{ toJson .Values.database.nodeSelector }}
      tolerations: {{ toJson .Values.database.tolerations }}
      {{- include "quorate.identity" . | nindent 6 }}
      containers:
        - name: rollout
          {{- include "quorate.image" . | nindent 10 }}
          command: [tini, --, bash, -c, {{ .Files.Get "rollout.sh" | toJson }}]
          env:
            - { name: REVISION, value: {{ include "quorate.revision" . | quote }} }
            - name: SELECTOR
              value: app.kubernetes.io/name=quorate,app.kubernetes.io/instance={{ .Release.Name }}
          resources: { requests: { cpu: 50m, memory: 64Mi }, limits: { memory: 128Mi } }
          volumeMounts: [{ name: configuration, mountPath: /etc/quorate, readOnly: true }]
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
      volumes:
        - name: configuration
          projected: { sources: [{ configMap: { name: {{ .Release.Name }} } }] }
