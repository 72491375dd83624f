{{- with .Values.backup }}
{{- if .schedule }}
{{- if eq (empty .url) (empty .claim) }}
{{- fail "backup.schedule needs either backup.url or backup.claim" }}
{{- end }}
{{- if and $.Values.auth.adminSecret (not .userSecret) }}
{{- fail "with authentication, backup.schedule needs backup.userSecret" }}
{{- end }}
{{- /* A directory of its own, since a volume may have lost+found. */}}
{{- $container := dict "args" (concat (list "backup" (.url | default (print "/backup/" (include "imprint.name" $)))) (toStrings .args)) }}
{{- with .envSecret }}
{{- $_ := set $container "envFrom" (list (dict "secretRef" (dict "name" .))) }}
{{- end }}
{{- $job := dict "root" $ "name" "backup" "asNodes" true "userSecret" .userSecret "container" $container }}
{{- with .claim }}
{{- $_ := set $job "volumes" (list (dict "name" "backup" "persistentVolumeClaim" (dict "claimName" .))) }}
{{- end -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "imprint.metadata" (list $ "-backup") | nindent 2 }}
spec:
  schedule: {{ quote .schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        {{- include "imprint.job" $job | nindent 8 }}
{{- end }}
{{- end }}
