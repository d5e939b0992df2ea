{{- if .Values.monitoring.enabled }}
{{- $name := include "meshwork.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-http
  labels: {{ include "meshwork.labels" (list . (dict "app.kubernetes.io/component" "http")) }}
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector:
    {{- include "meshwork.selector" $ | nindent 4 }}
  ports:
    - name: http
      protocol: TCP
      port: 7480
      targetPort: http
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote $name }}
  labels: {{ include "meshwork.labels" (list . .Values.monitoring.labels) }}
spec:
  selector:
    matchLabels:
      {{- include "meshwork.selector" $ | nindent 6 }}
      app.kubernetes.io/component: http
  endpoints:
    - port: http
      scheme: https
      interval: 30s
      tlsConfig:
        serverName: {{ $name }}-http
        ca:
          secret:
            name: {{ include "meshwork.secret" (list . "metrics") }}
            key: ca.pem
      authorization:
        credentials:
          name: {{ include "meshwork.secret" (list . "metrics") }}
          key: token
      relabelings:
        - sourceLabels: [namespace]
          targetLabel: job
          {{- /* Each mesh needs its own job, and the alerts expect that it ends in /meshwork. */}}
          replacement: $1/{{ if ne $name "meshwork" }}{{ $name }}/{{ end }}meshwork
        - sourceLabels: [pod]
          targetLabel: instance
        - action: labeldrop
          regex: namespace
{{- if dig "rules" true .Values.monitoring }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote $name }}
  labels: {{ include "meshwork.labels" (list . .Values.monitoring.labels) }}
spec:
  {{- .Files.Get "files/alerts.yaml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
{{- if dig "dashboards" true .Values.monitoring }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboards
  labels: {{ merge (dict "grafana_dashboard" "1") (.Values.commonLabels | default dict) | toJson }}
data:
  {{- (.Files.Glob "files/*.json").AsConfig | nindent 2 }}
{{- end }}
{{- end }}
