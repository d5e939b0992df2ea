{{- include "meshwork.defaults" . }}
{{- if .Values.networkPolicy.enabled }}
{{- $name := include "meshwork.name" . }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ quote $name }}
  labels: {{ include "meshwork.labels" (list .) }}
spec:
  podSelector:
    matchLabels:
      {{- include "meshwork.selector" $ | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "meshwork.selector" $ | nindent 14 }}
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
    {{- range .Values.regions }}
    - from: {{ toJson .peers }}
      ports:
        - protocol: UDP
          port: 7400
          endPort: 7463
    {{- end }}
    {{- range .Values.networkPolicy.extraIngress }}
    - {{ toJson . }}
    {{- end }}
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{- include "meshwork.selector" $ | nindent 14 }}
      ports:
        - protocol: UDP
          port: 7400
          endPort: 7463
    - ports:
        - protocol: UDP
          port: 53
        - protocol: TCP
          port: 53
        {{- if .Values.openShift }}
        {{- /* A policy sees the port of the DNS pods, not that of their Service. */}}
        - protocol: UDP
          port: 5353
        - protocol: TCP
          port: 5353
        {{- end }}
    {{- if .Values.stopTimeoutSeconds }}
    - ports:
        - protocol: TCP
          port: 443
        - protocol: TCP
          port: 6443
        - protocol: TCP
          port: 8443
      {{- with .Values.networkPolicy.apiServer }}
      to: {{ toJson . }}
      {{- end }}
    {{- end }}
    {{- range .Values.regions }}
    {{- /* The shards of a node follow its seed's port. A policy may see the port before or after a load balancer. */}}
    {{- $ports := list 7400 }}
    {{- range .seeds }}{{ $ports = splitList ":" . | last | atoi | append $ports }}{{ end }}
    - to: {{ toJson .peers }}
      ports:
        {{- range uniq $ports }}
        - protocol: UDP
          port: {{ . }}
          endPort: {{ min 65535 (add . 63) }}
        {{- end }}
    {{- end }}
    {{- range .Values.networkPolicy.extraEgress }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
