{{- with .Values.clusterFile -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "imprint.metadata" (list $ "-file") | nindent 2 }}
data:
  cluster.json: {{ toJson . | toJson }}
---
{{- $volume := dict "name" "file" "configMap" (dict "name" (print (include "imprint.name" $) "-file")) }}
{{- $container := dict "args" (list "apply" "/file/cluster.json" "--timeout" "5m") }}
{{- /* It runs after the users, whom it may give rights, and before the topics, which follow its tenants. */}}
{{ include "imprint.hook" (dict "root" $ "name" "file" "hooks" "post-install,post-upgrade" "weight" 1 "keepSeconds" 604800 "volumes" (list $volume) "container" $container) }}
{{- end }}
