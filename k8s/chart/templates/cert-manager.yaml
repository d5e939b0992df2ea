{{- if .Values.certManager.enabled }}
{{- $cluster := dig "cluster" "name" "meshwork" .Values.settings }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: meshwork-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: meshwork-authority
spec:
  isCA: true
  commonName: meshwork authority
  secretName: meshwork-authority
  duration: 87600h
  renewBefore: 8760h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Never
  usages: [cert sign, crl sign]
  issuerRef:
    name: meshwork-self-signed
    kind: Issuer
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: meshwork-authority
spec:
  ca:
    secretName: meshwork-authority
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: meshwork-node
spec:
  secretName: meshwork-tls
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  usages: [digital signature, server auth, client auth]
  uris: ["meshwork://{{ $cluster }}/node/*"]
  dnsNames: {{ concat (list "meshwork-redis" "meshwork-http") .Values.certManager.dnsNames | toJson }}
  issuerRef:
    name: meshwork-authority
    kind: Issuer
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: meshwork-admin
spec:
  secretName: meshwork-admin
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  usages: [digital signature, client auth]
  uris: ["meshwork://{{ $cluster }}/admin/kubernetes"]
  issuerRef:
    name: meshwork-authority
    kind: Issuer
{{- end }}
