{{- $name := include "imprint.name" . }}
{{- $nodes := print "*." (include "imprint.domain" .) }}
{{- $hosts := list $nodes (include "imprint.service" .) (printf "%s.%s.svc" $name .Release.Namespace) (printf "%s.%s" $name .Release.Namespace) $name "localhost" }}
{{- if and .Values.external.type .Values.tls.issuerRef }}
{{- $host := required "with tls.issuerRef, set external.host: the certificate cannot name every worker's address" .Values.external.host }}
{{- range until (int .Values.replicas) }}
{{- $hosts = append $hosts (replace "{id}" (add1 . | toString) $host) }}
{{- end }}
{{- end }}
{{- with .Values.tls }}
{{- range list (list "" "secret" .issuerRef (uniq $hosts)) (list "-peer" "peerSecret" .peerIssuerRef (list $nodes)) }}
{{- $suffix := index . 0 }}
{{- $key := index . 1 }}
{{- $names := index . 3 }}
{{- with index . 2 }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "imprint.metadata" (list $ $suffix) | nindent 2 }}
spec:
  secretName: {{ get $.Values.tls $key | required (printf "an issuer needs tls.%s, the name of the Secret to fill" $key) | quote }}
  issuerRef: {{ toJson . }}
  privateKey: {algorithm: ECDSA, size: 256}
  usages: [digital signature, server auth, client auth]
  {{- $addresses := list }}
  dnsNames:
    {{- range $names }}
    {{- if regexMatch "^[0-9.]+$|:" . }}
    {{- $addresses = append $addresses (trimAll "[]" .) }}
    {{- else }}
    - {{ quote . }}
    {{- end }}
    {{- end }}
  {{- with $addresses }}
  ipAddresses: {{ toJson . }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
