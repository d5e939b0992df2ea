{{/* Defaults that could harm a running release. It keeps its own, if Helm can see its StatefulSet. */}}

{{/* The pod of the installed StatefulSet, as JSON; {} if there is none. */}}
{{- define "meshwork.installedPod" -}}
{{- dig "spec" "template" "spec" dict (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "meshwork.name" .)) | toJson }}
{{- end }}

{{/* Takes a list: the root, and a variable. Not empty if the installed nodes run without it. */}}
{{- define "meshwork.runsWithout" -}}
{{- with (include "meshwork.installedPod" (first .) | fromJson).containers }}
{{- $names := list }}
{{- range (first .).env }}{{ $names = append $names .name }}{{ end }}
{{- if not (has (last $) $names) }}true{{ end }}
{{- end }}
{{- end }}

{{/* Not empty if a new mesh gets a durable database 0 although redis.durable is null. */}}
{{- define "meshwork.foundsDurable" -}}
{{- $isWanted := and .Values.persistence.enabled (kindIs "invalid" .Values.redis.durable) (not .Values.pureCache) }}
{{- if and $isWanted (not (include "meshwork.runsWithout" (list . "MESHWORK_CLUSTER__DEFAULT_DURABLE"))) }}true{{ end }}
{{- end }}

{{/* Not empty if the node takes 50 % of the pod's memory, because its store needs more than the usual rest. */}}
{{- define "meshwork.takesHalfTheMemory" -}}
{{- $bytes := include "meshwork.quantity" (include "meshwork.resources" . | fromYaml).limits.memory | float64 }}
{{- $isWanted := and .Values.persistence.enabled (lt $bytes 0x6p28) }}
{{- range .Values.env }}{{ if eq .name "MESHWORK_MEMORY__LIMIT" }}{{ $isWanted = false }}{{ end }}{{ end }}
{{- if include "meshwork.runsWithout" (list . "MESHWORK_MEMORY__LIMIT") }}
{{- /* The durable keys of a running node must still fit. */}}
{{- $installed := dig "resources" "limits" "memory" 0 (first (include "meshwork.installedPod" . | fromJson).containers) }}
{{- $before := include "meshwork.quantity" $installed | float64 }}
{{- if and (ge $bytes $before) (lt (mulf $bytes 0.5) (mulf $before 0.75)) }}{{ $isWanted = false }}{{ end }}
{{- end }}
{{- if $isWanted }}true{{ end }}
{{- end }}

{{/* Not empty if the scheduler must spread the pods over machines. Local disks may tie running pods to one machine. */}}
{{- define "meshwork.spreadsOverMachines" -}}
{{- $isWanted := .Values.spreadOverMachines }}
{{- if kindIs "invalid" $isWanted }}
{{- $isWanted = true }}
{{- range (include "meshwork.installedPod" . | fromJson).topologySpreadConstraints }}
{{- if eq .topologyKey "kubernetes.io/hostname" }}{{ $isWanted = eq .whenUnsatisfiable "DoNotSchedule" }}{{ end }}
{{- end }}
{{- end }}
{{- if $isWanted }}true{{ end }}
{{- end }}
