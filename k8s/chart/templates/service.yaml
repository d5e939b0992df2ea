{{- include "meshwork.defaults" . }}
{{- $name := include "meshwork.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
  labels: {{ include "meshwork.labels" (list .) }}
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector:
    {{- include "meshwork.selector" $ | nindent 4 }}
  ports:
    {{- range until (int .Values.shards) }}
    - name: mesh-{{ . }}
      protocol: UDP
      port: {{ add 7400 . }}
      targetPort: mesh-{{ . }}
    {{- end }}
