# Clients carry the label meshwork-client: "true". It lets their pods through; their certificates and passwords say who they are.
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
    # Nodes, and clients in any namespace. 64 ports: one for each shard that a node can have.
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
    # Redis clients.
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              meshwork-client: "true"
      ports:
        - protocol: TCP
          port: 6379
    # Prometheus, wherever it runs; it sends a token.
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
    # Names of the seeds.
    - ports:
        - protocol: UDP
          port: 53
        - protocol: TCP
          port: 53
    # The API server, whose address differs by cluster.
    - ports:
        - protocol: TCP
          port: 443
        - protocol: TCP
          port: 6443
        - protocol: TCP
          port: 8443
