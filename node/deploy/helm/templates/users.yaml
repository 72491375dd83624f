{{- $users := .Values.auth.users }}
{{- with .Values.monitoring.userSecret }}
{{- $users = append $users (dict "secret" . "grants" (list "describe --cluster")) }}
{{- end }}
{{- with .Values.backup.userSecret }}
{{- $users = append $users (dict "secret" . "grants" (list "backup --cluster")) }}
{{- end }}

{{- if .Values.auth.adminSecret }}
{{- $script := include "imprint.script" (list . "users") }}
{{- $volumes := list }}
{{- range $n, $user := $users }}
{{- $volumes = append $volumes (dict "name" (print "user-" $n) "secret" (dict "secretName" .secret)) }}
{{- $script = print $script "\nuser /user-" $n }}
{{- range .grants }}
{{- if regexMatch "['\"]" . }}
{{- fail (printf "the grant %q must have no quotes: it is split at spaces, and * needs none" .) }}
{{- end }}
{{- $script = print $script " " (squote .) }}
{{- end }}
{{- end }}
{{- $container := dict "command" (list "sh" "-eufc" $script) }}
{{- include "imprint.hook" (dict "root" . "name" "users" "hooks" "post-install,post-upgrade" "volumes" $volumes "container" $container) }}
{{- else if $users }}
{{- fail "auth.users, monitoring.userSecret and backup.userSecret need auth.adminSecret" }}
{{- end }}
