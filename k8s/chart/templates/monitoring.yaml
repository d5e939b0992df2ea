{{- if .Values.monitoring.enabled }}
apiVersion: v1
kind: Service
metadata:
  name: meshwork-http
  labels:
    app.kubernetes.io/name: meshwork
    app.kubernetes.io/component: http
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: meshwork
  ports:
    - name: http
      protocol: TCP
      port: 7480
      targetPort: http
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: meshwork
  labels:
    app.kubernetes.io/name: meshwork
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: meshwork
      app.kubernetes.io/component: http
  endpoints:
    - port: http
      scheme: https
      interval: 30s
      tlsConfig:
        serverName: meshwork-http
        ca:
          secret:
            name: meshwork-metrics
            key: ca.pem
      authorization:
        credentials:
          name: meshwork-metrics
          key: token
      relabelings:
        - sourceLabels: [namespace]
          targetLabel: job
          replacement: $1/meshwork
        - sourceLabels: [pod]
          targetLabel: instance
        - action: labeldrop
          regex: namespace
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: meshwork
  labels:
    app.kubernetes.io/name: meshwork
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- .Files.Get "files/alerts.yaml" | fromYaml | toYaml | nindent 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: meshwork-dashboards
  labels:
    grafana_dashboard: "1"
data:
  {{- (.Files.Glob "files/*.json").AsConfig | nindent 2 }}
{{- end }}
