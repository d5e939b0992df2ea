{{- include "meshwork.defaults" . }}
{{- if (.Values.regionService).enabled }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "meshwork.name" . }}-regions
  labels: {{ include "meshwork.labels" (list .) }}
  {{- with .Values.regionService.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: LoadBalancer
  {{- /* Keeps the source address, which the network policy compares with the region's peers. */}}
  externalTrafficPolicy: Local
  {{- range $field, $value := pick .Values.regionService "loadBalancerClass" "loadBalancerSourceRanges" }}
  {{ $field }}: {{ toJson $value }}
  {{- end }}
  selector:
    {{- include "meshwork.selector" . | nindent 4 }}
  ports:
    {{- range until (int .Values.shards) }}
    - name: mesh-{{ . }}
      protocol: UDP
      port: {{ add 7400 . }}
      targetPort: mesh-{{ . }}
    {{- end }}
{{- end }}
