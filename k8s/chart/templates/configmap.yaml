apiVersion: v1
kind: ConfigMap
metadata:
  name: meshwork-config
data:
  meshwork.toml: |
    {{- include "meshwork.config" . | trim | nindent 4 }}
