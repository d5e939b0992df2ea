apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: meshwork
  labels:
    app.kubernetes.io/name: meshwork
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
        # A name in the nodes' certificate: `meshwork cert node '*' --host meshwork-http`.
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
        # One job is one mesh: NAMESPACE/meshwork.
        - sourceLabels: [namespace]
          targetLabel: job
          replacement: $1/meshwork
        - sourceLabels: [pod]
          targetLabel: instance
        # On a metric, a namespace is one of the mesh. The alerts take that of Kubernetes from the job.
        - action: labeldrop
          regex: namespace
