{{- with .Values.topics }}
{{- $names := dict }}
{{- range . }}
{{- if hasKey $names .name }}
{{- fail (printf "topics lists %q twice" .name) }}
{{- end }}
{{- $_ := set $names .name true }}
{{- end -}}
# A file, since Kubernetes would expand $(NAME) in an argument or a variable.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "imprint.metadata" (list $ "-topics") | nindent 2 }}
data:
  topics.json: {{ toJson . | toJson }}
---
{{- $volume := dict "name" "topics" "configMap" (dict "name" (print (include "imprint.name" $) "-topics")) }}
{{- $container := dict "args" (list "topic" "apply" "/topics/topics.json" "--timeout" "5m") }}
{{- /* It is last, so that a change that it withholds does not hold up the users. */}}
{{ include "imprint.hook" (dict "root" $ "name" "topics" "hooks" "post-install,post-upgrade" "weight" 2 "keepSeconds" 604800 "volumes" (list $volume) "container" $container) }}
{{- end }}
