{{- include "meshwork.defaults" . }}
{{- if .Values.stopTimeoutSeconds }}
{{- $name := include "meshwork.name" . }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-scale
  labels: {{ include "meshwork.labels" (list .) }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [{{ quote $name }}]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-scale
  labels: {{ include "meshwork.labels" (list .) }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-scale
subjects:
  - kind: ServiceAccount
    name: {{ include "meshwork.serviceAccount" . | default "default" | quote }}
{{- end }}
