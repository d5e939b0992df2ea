{{/* Takes a list: defaults, and the fields that replace them. Unlike `merge`, it keeps false and 0. */}}
{{- define "meshwork.override" -}}
{{- $fields := first . }}
{{- range $key, $value := last . }}
{{- if kindIs "invalid" $value }}{{ $_ := unset $fields $key }}{{ else }}{{ $_ := set $fields $key $value }}{{ end }}
{{- end }}
{{- toJson $fields }}
{{- end }}

{{/* The fields that the pods of the nodes share with those of `helm test` and the Job. */}}
{{- define "meshwork.podFields" -}}
enableServiceLinks: false
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- with include "meshwork.serviceAccount" . }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- $context := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not .Values.openShift }}
{{- $context = merge $context (dict "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532) }}
{{- end }}
securityContext: {{ include "meshwork.override" (list $context .Values.podSecurityContext) }}
{{- end }}

{{- define "meshwork.containerFields" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- $context := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true }}
{{- $_ := set $context "capabilities" (dict "drop" (list "ALL")) }}
securityContext: {{ include "meshwork.override" (list $context .Values.securityContext) }}
{{- end }}

{{- define "meshwork.resources" -}}
{{- $given := .Values.resources | default dict }}
{{- $memory := ($given.limits).memory | default .Values.memory }}
{{- $requests := dict "cpu" (toString .Values.shards) "memory" $memory -}}
requests: {{ include "meshwork.override" (list $requests $given.requests) }}
limits: {{ include "meshwork.override" (list (dict "memory" $memory) $given.limits) }}
{{- end }}

{{/* For a pod that runs one command. A quota that makes the nodes set a CPU limit also applies to it. */}}
{{- define "meshwork.commandResources" -}}
requests: {cpu: 50m, memory: 64Mi}
limits: {{ set (pick (include "meshwork.resources" . | fromYaml).limits "cpu") "memory" "128Mi" | toJson }}
{{- end }}

{{/* Takes a list: the user's fields, then the default period and failure threshold. */}}
{{- define "meshwork.probeTimes" -}}
{{- $times := dict "periodSeconds" (index . 1) "timeoutSeconds" 5 "failureThreshold" (index . 2) }}
{{- include "meshwork.override" (list $times (first .)) | fromJson | toYaml }}
{{- end }}

{{/* A quantity such as 500m or 4Gi as a plain number. */}}
{{- define "meshwork.quantity" -}}
{{- $units := dict "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 }}
{{- $text := toString . | trimSuffix "B" }}
{{- $unit := regexFind "[A-Za-z]*$" $text }}
{{- mulf (trimSuffix $unit $text) (get $units $unit | default 1) }}
{{- end }}
