# Clients start here, and then connect to each node by its own name.
apiVersion: v1
kind: Service
metadata:
  {{- include "imprint.metadata" (list . "") | nindent 2 }}
spec:
  selector:
    {{- include "imprint.nodes" . | nindent 4 }}
  ports:
    - {name: grpc, port: 7460}
    - {name: http, port: 7462}
    - {name: kafka, port: 9092}
    {{- if .Values.schemaRegistry }}
    - {name: registry, port: 8081}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "imprint.metadata" (list . "-nodes") | nindent 2 }}
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  # Nodes must find each other to become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "imprint.nodes" . | nindent 4 }}
  ports:
    - {name: grpc, port: 7460}
    - {name: peer, port: 7461}
    - {name: http, port: 7462}
    - {name: kafka, port: 9092}

{{- with $external := .Values.external }}
{{- if .type }}
{{- if not (or .insecure (and $.Values.tls.secret $.Values.auth.adminSecret)) }}
{{- fail "external.type opens the cluster to other machines: set tls.secret and auth.adminSecret, or external.insecure=true" }}
{{- end }}
{{- if not (or .kafkaPort .grpcPort) }}
{{- fail "external.type needs external.kafkaPort or external.grpcPort" }}
{{- end }}
{{- if eq (int .kafkaPort) (int .grpcPort) }}
{{- fail (printf "external.kafkaPort and external.grpcPort are both %d, but each protocol needs its own port" (int .kafkaPort)) }}
{{- end }}
{{- if and (ne .type "NodePort") (not (contains "{id}" .host)) }}
{{- fail (printf "external.host is %q, but with %s each node needs a name with {id}, such as kafka-{id}.example.com" .host .type) }}
{{- end }}
{{- range $id := untilStep 1 (add1 $.Values.replicas | int) 1 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "imprint.metadata" (list $ (printf "-%d-external" $id)) | nindent 2 }}
  annotations: {{ toJson $external.annotations | replace "{id}" (toString $id) }}
spec:
  type: {{ $external.type }}
  publishNotReadyAddresses: true
  {{- if and (eq $external.type "LoadBalancer") $external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson $external.sourceRanges }}
  {{- end }}
  {{- /* Keeps the client's address, which ACLs and login limits use. Another host may lead to any worker. */}}
  {{- if or (eq $external.type "LoadBalancer") (not $external.host) }}
  externalTrafficPolicy: Local
  {{- end }}
  selector:
    {{- include "imprint.nodes" $ | nindent 4 }}
    apps.kubernetes.io/pod-index: {{ quote $id }}
  ports:
    {{- range $protocol, $target := dict "kafka" 9094 "grpc" 7463 }}
    {{- with $port := get $external (print $protocol "Port") | int }}
    - name: {{ $protocol }}
      port: {{ $port }}
      targetPort: {{ $target }}
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $port $id }}
      {{- end }}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
