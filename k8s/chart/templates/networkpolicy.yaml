{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: meshwork
  labels:
    app.kubernetes.io/name: meshwork
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: meshwork
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: meshwork
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              meshwork-client: "true"
      ports:
        - protocol: UDP
          port: 7400
          endPort: 7463
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              meshwork-client: "true"
      ports:
        - protocol: TCP
          port: 6379
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              app.kubernetes.io/name: prometheus
      ports:
        - protocol: TCP
          port: 7480
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: meshwork
      ports:
        - protocol: UDP
          port: 7400
          endPort: 7463
    - ports:
        - protocol: UDP
          port: 53
        - protocol: TCP
          port: 53
{{- end }}
