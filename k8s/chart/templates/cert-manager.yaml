{{- if .Values.certManager.enabled }}
{{- $cluster := include "meshwork.cluster" . }}
{{- $name := include "meshwork.name" . }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  {{- with .Values.commonLabels }}
  labels: {{ toJson . }}
  {{- end }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-authority
  {{- with .Values.commonLabels }}
  labels: {{ toJson . }}
  {{- end }}
spec:
  isCA: true
  commonName: {{ $name }} authority
  secretName: {{ $name }}-authority
  duration: 87600h
  renewBefore: 8760h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Never
  usages: [cert sign, crl sign]
  issuerRef:
    name: {{ $name }}-self-signed
    kind: Issuer
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-authority
  {{- with .Values.commonLabels }}
  labels: {{ toJson . }}
  {{- end }}
spec:
  ca:
    secretName: {{ $name }}-authority
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-node
  {{- with .Values.commonLabels }}
  labels: {{ toJson . }}
  {{- end }}
spec:
  secretName: {{ include "meshwork.secret" (list . "tls") }}
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  usages: [digital signature, server auth, client auth]
  uris: ["meshwork://{{ $cluster }}/node/*"]
  {{- $hosts := list (print $name "-redis") (print $name "-http") }}
  {{- with include "meshwork.podDomain" . }}{{ $hosts = append $hosts (print "*." .) }}{{ end }}
  dnsNames: {{ concat $hosts .Values.certManager.dnsNames | toJson }}
  issuerRef:
    name: {{ $name }}-authority
    kind: Issuer
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-admin
  {{- with .Values.commonLabels }}
  labels: {{ toJson . }}
  {{- end }}
spec:
  secretName: {{ include "meshwork.secret" (list . "admin") }}
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  usages: [digital signature, client auth]
  uris: ["meshwork://{{ $cluster }}/admin/kubernetes"]
  issuerRef:
    name: {{ $name }}-authority
    kind: Issuer
{{- end }}
