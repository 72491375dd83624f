{{- $name := include "imprint.name" . }}
{{- $host := printf (include "imprint.host" .) "$(IMPRINT_NODE_ID)" }}
{{- $external := .Values.external }}

{{- /* The Secrets to mount, by directory. */}}
{{- $secrets := dict }}
{{- $defaults := dict "data_dir" "/data/node" "advertise.client" (print $host ":7460") "advertise.peer" (print $host ":7461") }}
{{- $_ := set $defaults "kafka.listeners" (print "internal=0.0.0.0:9092@" $host ":9092") }}
{{- $_ := set $defaults "rack" "$(ZONE)" }}
{{- if .Values.schemaRegistry }}
{{- $_ := set $defaults "listen.registry" "0.0.0.0:8081" }}
{{- $inNamespace := print $name "." .Release.Namespace }}
{{- $_ := set $defaults "console.hosts" (join "," (list $name $inNamespace (print $inNamespace ".svc") (print $inNamespace ".svc." .Values.clusterDomain))) }}
{{- end }}
{{- with .Values.tls.secret }}
{{- $_ := set $secrets "/tls" . }}
{{- $_ := set $defaults "tls" (dict "cert" "/tls/tls.crt" "key" "/tls/tls.key" "ca" "/tls/ca.crt" "peer_name" (print "*." (include "imprint.domain" $))) }}
{{- end }}
{{- with .Values.tls.peerSecret }}
{{- $_ := required "tls.peerSecret needs tls.secret" $.Values.tls.secret }}
{{- $_ := set $secrets "/peer-tls" . }}
{{- $_ := merge $defaults.tls (dict "peer_cert" "/peer-tls/tls.crt" "peer_key" "/peer-tls/tls.key" "peer_ca" "/peer-tls/ca.crt") }}
{{- end }}
{{- if not (or .Values.insecure (and $external.type $external.insecure) (and .Values.tls.secret .Values.auth.adminSecret)) }}
{{- fail "any pod could read and change everything: set tls.secret and auth.adminSecret, or insecure=true to accept that" }}
{{- end }}
{{- if not .Values.auth.adminSecret }}
{{- $_ := set $defaults "auth" (dict "required" false) }}
{{- end }}
{{- if not .Values.tls.secret }}
{{- $_ := set $defaults "tls" (dict "peer" "off") }}
{{- end }}
{{- with .Values.auth.adminSecret }}
{{- $_ := set $secrets "/admin" . }}
{{- $_ := set $defaults "auth" (dict "required" true "admin_password_file" "/admin/password") }}
{{- end }}
{{- range .Values.secrets }}
{{- $_ := set $secrets (print "/secrets/" .) . }}
{{- end }}
{{- $variables := include "imprint.variables" (list "IMPRINT" $defaults) | fromYaml }}
{{- range $key, $value := include "imprint.variables" (list "IMPRINT" .Values.settings) | fromYaml }}
{{- if has $key (list "IMPRINT_NODE_ID" "IMPRINT_SEEDS" "IMPRINT_DATA_DIR" "IMPRINT_ADVERTISE_PEER") }}
{{- fail (printf "settings must not set %s, which the chart decides" (trimPrefix "IMPRINT_" $key | lower)) }}
{{- end }}
{{- $_ := set $variables $key $value }}
{{- end }}
{{- $scheme := include "imprint.usesTls" (list . "HTTP") | empty | ternary "HTTP" "HTTPS" -}}

apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "imprint.metadata" (list . "") | nindent 2 }}
  annotations: {{ toJson .Values.serviceAccountAnnotations }}
---
# What depends on the number of nodes is outside the pods' template, so that a change of size restarts none.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "imprint.metadata" (list . "") | nindent 2 }}
data:
  replicas: {{ quote .Values.replicas }}
  seeds: >-
    {{ range until (int .Values.replicas) }}{{ if . }},{{ end }}{{ printf (include "imprint.host" $) (add1 . | toString) }}:7461{{ end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "imprint.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "imprint.nodes" . | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "imprint.metadata" (list . "") | nindent 2 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # A pod's number is its node's id.
  ordinals: {start: 1}
  # No node is ready before a majority runs.
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels:
      {{- include "imprint.nodes" . | nindent 6 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ quote .Values.storage.size }}}}
  template:
    {{- include "imprint.identity" (list . (include "imprint.nodes" . | fromYaml)) | nindent 4 }}
      {{- include "imprint.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ add .Values.safeStopSeconds 45 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- $affinity := deepCopy .Values.affinity }}
      {{- if eq .Values.spread.hosts "OnePerWorker" }}
      {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "imprint.nodes" . | fromYaml)) }}
      {{- $required := "requiredDuringSchedulingIgnoredDuringExecution" }}
      {{- $terms := append (dig "podAntiAffinity" $required list $affinity) $apart }}
      {{- $affinity = mergeOverwrite $affinity (dict "podAntiAffinity" (dict $required $terms)) }}
      {{- end }}
      {{- with $affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      topologySpreadConstraints:
        {{- range $key, $rule := dict "kubernetes.io/hostname" .Values.spread.hosts "topology.kubernetes.io/zone" .Values.spread.zones }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ $rule | replace "OnePerWorker" "DoNotSchedule" }}
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              {{- include "imprint.nodes" $ | nindent 14 }}
        {{- end }}
      containers:
        - {{ include "imprint.container" . | indent 10 | trim }}
          command:
            - sh
            - -euc
            - |
              {{- include "imprint.script" (list . "serve") | nindent 14 }}
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -euc
                  - |
                    {{- include "imprint.script" (list . "stop") | nindent 20 }}
                  - stop
                  - {{ int .Values.safeStopSeconds | quote }}
          env:
            - name: IMPRINT_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: WORKER_IP
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: IMPRINT_SEEDS
              valueFrom: {configMapKeyRef: {name: {{ $name }}, key: seeds}}
            - {name: SERVICE, value: {{ include "imprint.service" . }}}
            {{- include "imprint.login" (dict "root" . "host" $host) | nindent 12 }}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
            {{- if $external.type }}
            - {name: EXTERNAL_HOST, value: {{ $external.host | default "$(WORKER_IP)" | replace "{id}" "$(IMPRINT_NODE_ID)" | quote }}}
            - {name: EXTERNAL_KAFKA_PORT, value: {{ quote $external.kafkaPort }}}
            - {name: EXTERNAL_GRPC_PORT, value: {{ quote $external.grpcPort }}}
            - {name: EXTERNAL_PORT_STEP, value: {{ eq $external.type "NodePort" | ternary 1 0 | quote }}}
            {{- end }}
            {{- range $key, $value := $variables }}
            - {name: {{ quote $key }}, value: {{ quote $value }}}
            {{- end }}
          ports:
            - {name: grpc, containerPort: 7460}
            - {name: peer, containerPort: 7461}
            - {name: http, containerPort: 7462}
            - {name: kafka, containerPort: 9092}
            {{- if .Values.schemaRegistry }}
            - {name: registry, containerPort: 8081}
            {{- end }}
          # Recovery after a crash may take long.
          startupProbe:
            httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- range $n, $path := keys $secrets | sortAlpha }}
            - {name: secret-{{ $n }}, mountPath: {{ quote $path }}, readOnly: true}
            {{- end }}
      {{- with $secrets }}
      volumes:
        {{- range $n, $path := keys . | sortAlpha }}
        - {name: secret-{{ $n }}, secret: {secretName: {{ get $secrets $path | quote }}}}
        {{- end }}
      {{- end }}
