{{- if gt (int .Values.replicas) 1 }}
{{- $name := include "meshwork.name" . }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote $name }}
  labels: {{ include "meshwork.labels" (list .) }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "meshwork.selector" $ | nindent 6 }}
{{- end }}
