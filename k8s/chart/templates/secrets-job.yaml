{{- include "meshwork.defaults" . }}
{{- /* The secrets are no objects of the release, so they outlive it, and the rendered chart has nothing random. */}}
{{- $name := include "meshwork.name" . }}
{{- $arguments := list }}
{{- $readable := list }}
{{- /* The Job itself checks what exists. `lookup` only saves the Job and its rights when there is nothing to do. */}}
{{- if and (include "meshwork.makesCertificates" .) (or (include "meshwork.lacksSecret" (list . "tls")) (include "meshwork.lacksSecret" (list . "admin"))) }}
{{- $service := printf "%s-redis.%s" $name .Release.Namespace }}
{{- $hosts := list (print $name "-redis") $service (print $service ".svc") (print $service ".svc.cluster.local") (print $name "-http") }}
{{- with include "meshwork.podDomain" . }}{{ $hosts = append $hosts (print "*." .) }}{{ end }}
{{- $hosts = concat $hosts (.Values.secrets.hosts | default list) }}
{{- $arguments = list (print "--cluster=" (include "meshwork.cluster" .)) (print "--host=" (join "," $hosts)) }}
{{- $readable = list "ca" "tls" "admin" }}
{{- end }}
{{- if and (include "meshwork.makesPassword" .) (include "meshwork.lacksSecret" (list . "tokens")) }}
{{- $arguments = append $arguments "--password" }}
{{- $readable = concat $readable (list "password" "tokens") }}
{{- end }}

{{- /* Takes a list: the root, and the hook's weight. */}}
{{- define "meshwork.hookMetadata" -}}
name: {{ include "meshwork.name" (first .) }}-secrets
labels: {{ include "meshwork.labels" (list (first .)) }}
annotations:
  helm.sh/hook: pre-install,pre-upgrade
  helm.sh/hook-weight: {{ quote (last .) }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{- if $arguments }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "meshwork.hookMetadata" (list . -3) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "meshwork.hookMetadata" (list . -3) | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get]
    resourceNames:
      {{- range $readable }}
      - {{ $name }}-{{ . }}
      {{- end }}
  {{- /* Kubernetes cannot limit `create` to names. */}}
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "meshwork.hookMetadata" (list . -2) | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-secrets
subjects:
  - kind: ServiceAccount
    name: {{ $name }}-secrets
    namespace: {{ quote .Release.Namespace }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "meshwork.hookMetadata" (list . -1) | nindent 2 }}
spec:
  backoffLimit: 3
  activeDeadlineSeconds: 900
  template:
    metadata:
      {{- /* The nodes' label would bring their network policy, which blocks the API server. A proxy would never exit. */}}
      labels: {{ merge (dict "sidecar.istio.io/inject" "false") (.Values.commonLabels | default dict) | toJson }}
      annotations:
        linkerd.io/inject: disabled
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name }}-secrets
      automountServiceAccountToken: true
      {{- omit (include "meshwork.podFields" . | fromYaml) "serviceAccountName" | toYaml | nindent 6 }}
      {{- with (.Values.affinity).nodeAffinity }}
      affinity:
        nodeAffinity: {{ toJson . }}
      {{- end }}
      containers:
        - name: secrets
          {{- include "meshwork.containerFields" . | nindent 10 }}
          args: {{ concat (list "cert" "kubernetes" $name) $arguments | toJson }}
          resources:
            {{- include "meshwork.commandResources" . | nindent 12 }}
{{- end }}
