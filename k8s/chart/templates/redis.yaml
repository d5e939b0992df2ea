{{- if .Values.redis.enabled }}
apiVersion: v1
kind: Service
metadata:
  name: meshwork-redis
  labels:
    app.kubernetes.io/name: meshwork
spec:
  ipFamilyPolicy: PreferDualStack
  selector:
    app.kubernetes.io/name: meshwork
  ports:
    - name: redis
      protocol: TCP
      port: 6379
      targetPort: redis
{{- end }}
