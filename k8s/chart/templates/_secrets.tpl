{{/* The Job never makes a secret that the values name, because another controller may deliver it after the Job has run. */}}

{{/* Not empty if the Job is responsible for the certificates. */}}
{{- define "meshwork.makesCertificates" -}}
{{- $secrets := .Values.secrets }}
{{- if and $secrets.create (not (or $secrets.tls $secrets.admin (include "meshwork.hasKubernetesTls" .))) }}true{{ end }}
{{- end }}

{{/* Not empty if the Job is responsible for the password and the token file. */}}
{{- define "meshwork.makesPassword" -}}
{{- if and .Values.secrets.create .Values.redis.enabled (not .Values.secrets.tokens) }}true{{ end }}
{{- end }}

{{/* Takes a list: the root, and the suffix of a secret. Not empty if it is missing, or if there is no cluster to ask. */}}
{{- define "meshwork.lacksSecret" -}}
{{- if not (lookup "v1" "Secret" (first .).Release.Namespace (print (include "meshwork.name" (first .)) "-" (last .))) }}true{{ end }}
{{- end }}

{{/* Not empty if the secret with the password exists after the Job. */}}
{{- define "meshwork.hasPassword" -}}
{{- $isMade := and (include "meshwork.makesPassword" .) (include "meshwork.lacksSecret" (list . "tokens")) }}
{{- if or $isMade (not (or .Values.secrets.tokens (include "meshwork.lacksSecret" (list . "password")))) }}true{{ end }}
{{- end }}
