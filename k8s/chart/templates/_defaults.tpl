{{/*
Fills in the values that are null in values.yaml, and renders nothing. Each template that reads one includes this first.
Helm gives an installed release the defaults of the new chart, so a changed default cannot stand in values.yaml.
*/}}
{{- define "meshwork.defaults" -}}
{{- $values := .Values }}
{{- if kindIs "invalid" $values.legacyDefaults }}
{{- /* Without a cluster the release may be an old one. With a cluster, even an empty list has fields. */}}
{{- $isLegacy := empty (lookup "apps/v1" "StatefulSet" .Release.Namespace "") }}
{{- /* The ConfigMap has the record, because operators delete a StatefulSet to change its immutable fields. */}}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (print (include "meshwork.name" .) "-config") }}
{{- $isLegacy = ne (dig "metadata" "annotations" "meshwork/legacy-defaults" "" .) "false" }}
{{- end }}
{{- $_ := set $values "legacyDefaults" $isLegacy }}
{{- end }}
{{- $isLegacy := $values.legacyDefaults }}
{{- if not $values.defaultReads }}
{{- /* An older release may still run an image that rejects this setting. */}}
{{- $isNew := not (or $isLegacy (empty (lookup "apps/v1" "StatefulSet" .Release.Namespace ""))) }}
{{- $_ := set $values "defaultReads" (ternary "leased" "quorum" $isNew) }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (print (include "meshwork.name" .) "-config") }}
{{- $_ := set $values "defaultReads" (dig "metadata" "annotations" "meshwork/default-reads" "quorum" .) }}
{{- end }}
{{- end }}
{{- if not (or $isLegacy $values.shards) }}
{{- $_ := set $values "resources" (merge ($values.resources | default dict) (dict "requests" (dict "cpu" "100m"))) }}
{{- end }}
{{- $_ := set $values "secrets" ($values.secrets | default dict) }}
{{- range list
  (list $values "shards" (ternary 2 1 $isLegacy))
  (list $values "memory" (ternary "4Gi" "512Mi" $isLegacy))
  (list $values "requireZones" $isLegacy)
  (list $values "stopTimeoutSeconds" 86400)
  (list $values.redis "enabled" (not $isLegacy))
  (list $values.secrets "create" (not $isLegacy))
}}
{{- if kindIs "invalid" (index (first .) (index . 1)) }}{{ $_ := set (first .) (index . 1) (last .) }}{{ end }}
{{- end }}
{{- end }}
