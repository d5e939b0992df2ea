{{- include "meshwork.defaults" . }}
{{- $name := include "meshwork.name" . }}
{{- if .Values.legacyDefaults }}
# Rendered with the defaults of the chart 0.1.2. For a new release, set legacyDefaults=false.
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-config
  {{- with .Values.commonLabels }}
  labels: {{ toJson . }}
  {{- end }}
  {{- if not .Values.legacyDefaults }}
  annotations:
    meshwork/legacy-defaults: "false"
    {{- if eq .Values.defaultReads "leased" }}
    meshwork/default-reads: leased
    {{- end }}
  {{- end }}
data:
  meshwork.toml: |
    {{- include "meshwork.config" . | trim | nindent 4 }}
  {{- include "meshwork.regionAuthorities" . | trim | nindent 2 }}
