{{/* meshwork.toml: the file of k8s/base, namespaces and regions. JSON writes strings, numbers and lists as TOML does. */}}
{{- define "meshwork.config" -}}
{{- $name := include "meshwork.name" . }}
{{- $file := .Files.Get "files/meshwork.toml" | replace `name = "meshwork"` (printf "name = %q" $name) }}
{{- regexReplaceAll `"meshwork-(\d)\.meshwork:` $file (printf `"%s-${1}.%s:` $name $name) }}
{{- $namespaces := .Values.namespaces }}
{{- $isDurable := .Values.redis.durable }}
{{- range $namespaces }}
{{- if and (eq (toString .name) "db0") (include "meshwork.foundsDurable" $) }}{{ $isDurable = true }}{{ end }}
{{- end }}
{{- if $isDurable }}
{{- /* The namespace `default` is always in memory, so database 0 moves to another one. */}}
{{- $durable := dict "name" "db0" "ack" "log" "eviction" "none" }}
{{- $namespaces = list $durable }}
{{- range .Values.namespaces }}
{{- if eq (toString .name) "db0" }}{{ $_ := mergeOverwrite $durable . }}{{ else }}{{ $namespaces = append $namespaces . }}{{ end }}
{{- end }}
{{- end }}
{{- range $namespaces }}
[[namespace]]
{{- range $key, $value := . }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{ end }}
{{- range $region, $link := .Values.regions }}
[[region]]
name = {{ toJson $region }}
seeds = {{ toJson $link.seeds }}
ca = "/etc/meshwork/config/region-{{ $region }}.pem"
cluster = {{ $link.cluster | default (include "meshwork.cluster" $) | toJson }}
{{ end }}
{{- end }}

{{/* The other files of the ConfigMap. */}}
{{- define "meshwork.regionAuthorities" -}}
{{- range $region, $link := .Values.regions }}
region-{{ $region }}.pem: {{ toJson $link.ca }}
{{- end }}
{{- end }}

{{/* One value of `--set`. Helm reads each number as a float, and would print a million as 1e+06. */}}
{{- define "meshwork.setting" -}}
{{- if kindIs "string" . }}{{ . }}{{ else if kindIs "slice" . }}{{ join "," . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}
