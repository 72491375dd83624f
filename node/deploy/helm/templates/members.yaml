{{- /* It runs before the upgrade, so the ConfigMap still has the old size, and a Secret that the upgrade brings is missing. */}}
{{- $running := dict "configMapKeyRef" (dict "name" (include "imprint.name" .) "key" "replicas" "optional" true) }}
{{- $env := list
  (dict "name" "RUNNING_REPLICAS" "valueFrom" $running)
  (dict "name" "REPLICAS" "value" (toString .Values.replicas))
  (dict "name" "PEER" "value" (print (include "imprint.host" .) ":7461")) }}
{{- $container := dict "command" (list "sh" "-euc" (include "imprint.script" (list . "members"))) }}
{{- include "imprint.hook" (dict "root" . "name" "members" "hooks" "pre-upgrade,pre-rollback" "optional" true "env" $env "container" $container) }}
