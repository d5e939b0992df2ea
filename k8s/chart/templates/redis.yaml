{{- include "meshwork.defaults" . }}
{{- if .Values.redis.enabled }}
{{- $name := include "meshwork.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-redis
  labels: {{ include "meshwork.labels" (list .) }}
  {{- with (.Values.service).annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- if ne ((.Values.service).type | default "ClusterIP") "ClusterIP" }}
  {{- omit .Values.service "annotations" "nodePort" | toYaml | nindent 2 }}
  {{- end }}
  ipFamilyPolicy: PreferDualStack
  selector:
    {{- include "meshwork.selector" $ | nindent 4 }}
  ports:
    - name: redis
      protocol: TCP
      port: 6379
      targetPort: redis
      {{- with (.Values.service).nodePort }}
      nodePort: {{ . }}
      {{- end }}
{{- end }}
