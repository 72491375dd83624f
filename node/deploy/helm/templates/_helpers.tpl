{{/* Short enough for the suffixes that Kubernetes adds to the names of a StatefulSet and a CronJob. */}}
{{- define "imprint.name" -}}
{{- $name := ternary .Release.Name (print .Release.Name "-imprint") (contains "imprint" .Release.Name) -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,44}$" $name) -}}
{{- fail (printf "the name %q must start with a letter, and have at most 45 letters, digits and hyphens" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* The host of the Service that clients start from. */}}
{{- define "imprint.service" -}}
{{ include "imprint.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The domain of the pods' hosts. */}}
{{- define "imprint.domain" -}}
{{ include "imprint.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* A node's host, with %s for its id. */}}
{{- define "imprint.host" -}}
{{ include "imprint.name" . }}-%s.{{ include "imprint.domain" . }}
{{- end -}}

{{- define "imprint.labels" -}}
app.kubernetes.io/name: imprint
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* Selects the nodes, and not the pods of jobs. */}}
{{- define "imprint.nodes" -}}
{{ include "imprint.labels" . }}
app.kubernetes.io/component: node
{{- end -}}

{{/* The metadata of an object, from the context and a suffix for its name. More labels may follow. */}}
{{- define "imprint.metadata" -}}
{{- $ := first . -}}
name: {{ include "imprint.name" $ }}{{ last . }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "imprint.labels" $ | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
{{- end -}}

{{/* A script without its comments, from the context and its name. */}}
{{- define "imprint.script" -}}
{{ regexReplaceAll "(?m)^ *(#.*)?\n" ((first .).Files.Get (printf "scripts/%s.sh" (last .))) "" | trim }}
{{- end -}}

{{/* Nested settings as variables, from a prefix and a map. */}}
{{- define "imprint.variables" -}}
{{- $prefix := first . -}}
{{- range $key, $value := last . }}
{{- $name := printf "%s_%s" $prefix ($key | replace "." "_" | upper) }}
{{- if kindIs "map" $value }}
{{ include "imprint.variables" (list $name $value) }}
{{- else if kindIs "slice" $value }}
{{ $name }}: {{ join "," $value | quote }}
{{- else if and (eq (toString $value) "false") (regexMatch "^IMPRINT_(TLS_(MODE|CLIENT|KAFKA|HTTP|PEER)|LOG_LEVEL)$" $name) }}
{{- /* YAML reads a bare `off` as false. */}}
{{ $name }}: "off"
{{- else if kindIs "string" $value }}
{{ $name }}: {{ quote $value }}
{{- else if not (kindIs "invalid" $value) }}
{{ $name }}: {{ toJson $value | quote }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Not empty if a kind of port speaks TLS, from the context and CLIENT or HTTP. */}}
{{- define "imprint.usesTls" -}}
{{- $values := (first .).Values -}}
{{- $set := include "imprint.variables" (list "IMPRINT" $values.settings) | fromYaml -}}
{{- if and $values.tls.secret (ne "off" (get $set (print "IMPRINT_TLS_" (last .)) | default (get $set "IMPRINT_TLS_MODE"))) }}true{{ end -}}
{{- end -}}

{{/* The start of a pod with all that a cloud grants a role by, from the context and the chart's own labels. */}}
{{- define "imprint.identity" -}}
{{- $ := first . -}}
metadata:
  labels:
    {{- merge (last .) $.Values.podLabels | toYaml | nindent 4 }}
  {{- with $.Values.podAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  serviceAccountName: {{ include "imprint.name" $ }}
{{- end -}}

{{/* What the pods of nodes and jobs have in common. */}}
{{- define "imprint.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end -}}

{{- define "imprint.container" -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion -}}
name: imprint
image: "{{ required "set image.repository to where you pushed the image" .Values.image.repository }}:{{ kindIs "string" $tag | ternary $tag (int64 $tag) }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
{{- end -}}

{{/*
The variables of the command line. Takes a map of `root`, `host`, and the `userSecret` to log in with, by default the administrator's.
An `optional` Secret may be missing.
*/}}
{{- define "imprint.login" -}}
- {name: IMPRINT_SERVER, value: "{{ .host | default (include "imprint.service" .root) }}:7460"}
{{- if include "imprint.usesTls" (list .root "CLIENT") }}
- {name: IMPRINT_CLIENT_CA, value: /tls/ca.crt}
{{- else if .root.Values.auth.adminSecret }}
- {name: IMPRINT_ALLOW_PLAINTEXT_LOGIN, value: "true"}
{{- end }}
{{- if .root.Values.auth.adminSecret }}
- name: IMPRINT_USER
  {{- if .userSecret }}
  valueFrom: {secretKeyRef: {name: {{ quote .userSecret }}, key: username}}
  {{- else }}
  {{- $set := include "imprint.variables" (list "IMPRINT" .root.Values.settings) | fromYaml }}
  {{- $local := list }}
  {{- range $set.IMPRINT_AUTH_ADMINS | default "admin" | splitList "," }}
  {{- if not (hasPrefix "oidc:" (trim .)) }}{{ $local = append $local (trim .) }}{{ end }}
  {{- end }}
  value: {{ first $local | required "auth.admins needs a name without oidc:, which gets the password of auth.adminSecret" | quote }}
  {{- end }}
- name: IMPRINT_PASSWORD
  valueFrom: {secretKeyRef: {name: {{ .userSecret | default .root.Values.auth.adminSecret | quote }}, key: password, optional: {{ .optional | default false }}}}
{{- end }}
{{- end -}}

{{/*
The pod of a job. Takes the map of imprint.login, with the job's `name`, its `container` fields, and lists of further `env` and `volumes`.
Each volume is mounted at /NAME. A job gets the CA, and not the nodes' key. With `asNodes` it has their imprint.identity.
*/}}
{{- define "imprint.job" -}}
{{- $values := .root.Values -}}
{{- $volumes := .volumes | default list -}}
{{- with $values.tls.secret -}}
{{- $ca := dict "secretName" . "items" (list (dict "key" "ca.crt" "path" "ca.crt")) "optional" ($.optional | default false) -}}
{{- $volumes = append $volumes (dict "name" "tls" "secret" $ca) -}}
{{- end -}}
{{- $labels := set (include "imprint.labels" .root | fromYaml) "app.kubernetes.io/component" .name -}}
{{- if .asNodes -}}
{{ include "imprint.identity" (list .root $labels) }}
{{- else -}}
metadata:
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
{{- end }}
  restartPolicy: Never
  {{- include "imprint.pod" .root | nindent 2 }}
  containers:
    - {{ include "imprint.container" .root | indent 6 | trim }}
      {{- toYaml .container | nindent 6 }}
      resources: {{ toJson $values.jobResources }}
      env:
        {{- include "imprint.login" . | nindent 8 }}
        {{- range .env }}
        - {{ toJson . }}
        {{- end }}
      {{- with $volumes }}
      volumeMounts:
        {{- range . }}
        - {name: {{ .name }}, mountPath: /{{ .name }}}
        {{- end }}
  volumes: {{ toJson . }}
      {{- end }}
{{- end -}}

{{/* A job that Helm runs and waits for. Takes the map of imprint.job, with its `hooks` and perhaps a `weight`.
With `keepSeconds`, its log stays readable for that long after a success too. */}}
{{- define "imprint.hook" -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "imprint.metadata" (list .root (print "-" .name)) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ .hooks }}
    {{- with .weight }}
    helm.sh/hook-weight: {{ quote . }}
    {{- end }}
    helm.sh/hook-delete-policy: before-hook-creation{{ if not .keepSeconds }},hook-succeeded{{ end }}
spec:
  {{- with .keepSeconds }}
  ttlSecondsAfterFinished: {{ . }}
  {{- end }}
  backoffLimit: 2
  template:
    {{- include "imprint.job" . | nindent 4 }}
{{- end -}}
