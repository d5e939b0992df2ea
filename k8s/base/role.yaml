# A node reads the number of replicas after SIGTERM, to tell a scale-in from a restart.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshwork-scale
  labels:
    app.kubernetes.io/name: meshwork
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [meshwork]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshwork-scale
  labels:
    app.kubernetes.io/name: meshwork
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshwork-scale
# The account of the pods. Change it together with their serviceAccountName.
subjects:
  - kind: ServiceAccount
    name: default
