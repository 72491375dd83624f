{{- with .Values.monitoring }}
{{- if .serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "imprint.metadata" (list $ "") | nindent 2 }}
    {{- with .labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "imprint.nodes" $ | nindent 6 }}
  endpoints:
    - port: http
      interval: {{ quote .interval }}
      # The alerts and the dashboard need one job for each cluster, and an instance that keeps its name across restarts.
      relabelings:
        - {action: replace, targetLabel: job, replacement: "imprint/{{ $.Release.Namespace }}/{{ $.Release.Name }}"}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- if include "imprint.usesTls" (list $ "HTTP") }}
      scheme: https
      tlsConfig:
        serverName: {{ include "imprint.service" $ }}
        ca: {secret: {name: {{ quote $.Values.tls.secret }}, key: ca.crt}}
      {{- end }}
      {{- if $.Values.auth.adminSecret }}
      {{- $secret := required "with authentication, monitoring.serviceMonitor needs monitoring.userSecret" .userSecret | quote }}
      basicAuth:
        username: {name: {{ $secret }}, key: username}
        password: {name: {{ $secret }}, key: password}
      {{- end }}
{{- end }}
{{- if .rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "imprint.metadata" (list $ "") | nindent 2 }}
    {{- with .labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- $.Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if .dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "imprint.metadata" (list $ "-dashboard") | nindent 2 }}
    grafana_dashboard: "1"
data:
  imprint.json: {{ $.Files.Get "files/dashboard.json" | quote }}
{{- end }}
{{- end }}
