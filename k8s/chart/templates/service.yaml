apiVersion: v1
kind: Service
metadata:
  name: meshwork
  labels:
    app.kubernetes.io/name: meshwork
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: meshwork
  ports:
    {{- range until (int .Values.shards) }}
    - name: mesh-{{ . }}
      protocol: UDP
      port: {{ add 7400 . }}
      targetPort: mesh-{{ . }}
    {{- end }}
