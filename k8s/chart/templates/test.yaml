{{- include "meshwork.defaults" . }}
{{- /* `helm test`. The image has no shell, so each command gets a pod. `check` is no test: it fails on mere warnings. */}}
{{- $files := list "ca.pem" "admin.pem" "admin.key" }}
{{- if include "meshwork.hasKubernetesTls" . }}{{ $files = list "ca.crt" "tls.crt" "tls.key" }}{{ end }}
{{- $copies := min 3 .Values.replicas (dig "cluster" "n" 3 .Values.settings) }}
{{- $write := list "set" "meshwork:helm-test" "ok" "--ttl" "1s" "--consistency" (printf "r=1,w=%d,strict" $copies) }}
{{- range $weight, $command := list (list "status") $write }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "meshwork.name" $ }}-test-{{ first $command }}
  {{- /* With the label of the nodes, their Services and their disruption budget would select this pod. */}}
  labels: {{ merge (dict "meshwork-client" "true") ($.Values.commonLabels | default dict) | toJson }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: {{ quote $weight }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  {{- include "meshwork.podFields" $ | nindent 2 }}
  {{- with ($.Values.affinity).nodeAffinity }}
  affinity:
    nodeAffinity: {{ toJson . }}
  {{- end }}
  containers:
    - name: test
      {{- include "meshwork.containerFields" $ | nindent 6 }}
      args: {{ concat $command (list "--deadline" "30s") | toJson }}
      env:
        - name: MESHWORK_SEEDS
          value: {{ include "meshwork.seeds" $ }}
        {{- range $index, $variable := list "MESHWORK_CA" "MESHWORK_CERT" "MESHWORK_KEY" }}
        - name: {{ $variable }}
          value: /tls/{{ index $files $index }}
        {{- end }}
      resources:
        {{- include "meshwork.commandResources" $ | nindent 8 }}
      volumeMounts:
        - name: tls
          mountPath: /tls
          readOnly: true
  volumes:
    - name: tls
      secret:
        secretName: {{ include "meshwork.secret" (list $ "admin") }}
        defaultMode: 0440
{{- end }}
