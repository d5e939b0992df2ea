{{- $name := include "meshwork.name" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-config
  {{- with .Values.commonLabels }}
  labels: {{ toJson . }}
  {{- end }}
data:
  meshwork.toml: |
    {{- include "meshwork.config" . | trim | nindent 4 }}
  {{- include "meshwork.regionAuthorities" . | trim | nindent 2 }}
