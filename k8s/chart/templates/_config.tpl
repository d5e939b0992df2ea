{{/* meshwork.toml: the file of k8s/base, and the namespaces. JSON writes strings, numbers and lists as TOML does. */}}
{{- define "meshwork.config" -}}
{{ .Files.Get "files/meshwork.toml" }}
{{- range .Values.namespaces }}
[[namespace]]
{{- range $key, $value := . }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{ end }}
{{- end }}

{{/* One value of `--set`. Helm reads each number as a float, and would print a million as 1e+06. */}}
{{- define "meshwork.setting" -}}
{{- if kindIs "string" . }}{{ . }}{{ else if kindIs "slice" . }}{{ join "," . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}
