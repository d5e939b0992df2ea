{{- include "meshwork.defaults" . }}
{{- /* The files of k8s/base and k8s/overlays give the reasons for these fields. */}}
{{- $replicas := int .Values.replicas }}
{{- $tier := .Values.tier | default dict }}
{{- $tokens := or .Values.redis.enabled .Values.monitoring.enabled }}
{{- $knowsZone := or .Values.requireZones (not .Values.legacyDefaults) }}
{{- $name := include "meshwork.name" . }}
{{- $stopTimeout := int .Values.stopTimeoutSeconds }}
{{- $grace := .Values.terminationGracePeriodSeconds | default 50 | int }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels: {{ include "meshwork.labels" (list .) }}
  {{- with (.Values.secrets).admin }}
  annotations:
    {{- /* k8s/admin reads it. */}}
    meshwork/admin-secret: {{ quote . }}
  {{- end }}
spec:
  serviceName: {{ quote $name }}
  replicas: {{ $replicas }}
  podManagementPolicy: Parallel
  minReadySeconds: {{ ternary 10 0 (gt $replicas 1) }}
  updateStrategy:
    type: {{ ternary "OnDelete" "RollingUpdate" .Values.guardedRollout }}
    {{- if not .Values.guardedRollout }}
    rollingUpdate:
      partition: 0
    {{- end }}
  selector:
    matchLabels:
      {{- include "meshwork.selector" $ | nindent 6 }}
  template:
    metadata:
      labels: {{ include "meshwork.labels" (list . .Values.podLabels) }}
      annotations:
        {{- /* A changed configuration replaces the pods. */}}
        checksum/config: {{ include "meshwork.config" . | sha256sum | quote }}
        {{- with include "meshwork.regionAuthorities" . }}
        checksum/regions: {{ sha256sum . | quote }}
        {{- end }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: {{ (.Values.serviceAccount).automount | default false }}
      terminationGracePeriodSeconds: {{ add $stopTimeout $grace }}
      {{- include "meshwork.podFields" . | nindent 6 }}
      {{- range $field := list "priorityClassName" "affinity" "initContainers" }}
      {{- with get $.Values $field }}
      {{ $field }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- if not (or .Values.legacyDefaults .Values.requireZones .Values.affinity .Values.topologySpreadConstraints) }}
      {{- /* The scheduler ignores the soft constraints below on machines without a zone. */}}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "meshwork.selector" $ | nindent 20 }}
      {{- end }}
      topologySpreadConstraints:
        {{- range .Values.topologySpreadConstraints }}
        {{- $selector := dict "matchLabels" (include "meshwork.selector" $ | fromYaml) }}
        - {{ include "meshwork.override" (list (dict "labelSelector" $selector) .) }}
        {{- else }}
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - maxSkew: 1
          topologyKey: {{ . }}
          {{- if $.Values.requireZones }}
          whenUnsatisfiable: DoNotSchedule
          minDomains: 3
          nodeTaintsPolicy: Honor
          {{- else if and (eq . "kubernetes.io/hostname") (include "meshwork.spreadsOverMachines" $) }}
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels:
              {{- include "meshwork.selector" $ | nindent 14 }}
        {{- end }}
        {{- end }}
      containers:
        - name: meshwork
          {{- include "meshwork.containerFields" . | nindent 10 }}
          args:
            - serve
            - --config
            - /etc/meshwork/config/meshwork.toml
            {{- if .Values.monitoring.enabled }}
            - --set=http.listen=[::]:7480
            {{- end }}
            {{- range $section, $settings := .Values.settings }}
            {{- range $key, $value := $settings }}
            - {{ printf "--set=%s.%s=%s" $section $key (include "meshwork.setting" $value) | quote }}
            {{- end }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          env:
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: MESHWORK_NODE__NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: MESHWORK_NODE__SHARDS
              {{- if hasKey ((.Values.resources).requests | default dict) "cpu" }}
              value: {{ quote .Values.shards }}
              {{- else }}
              valueFrom:
                resourceFieldRef:
                  resource: requests.cpu
                  divisor: "1"
              {{- end }}
            - name: MESHWORK_TRANSPORT__ADVERTISE
              value: $(POD_IP):7400
            - name: MESHWORK_MACHINE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            {{- if $stopTimeout }}
            - name: MESHWORK_POD_ACCOUNT
              value: /etc/meshwork/account
            - name: MESHWORK_NODE__LEAVE_TIMEOUT
              value: {{ $stopTimeout }}s
            {{- end }}
            {{- if include "meshwork.takesHalfTheMemory" . }}
            - name: MESHWORK_MEMORY__LIMIT
              value: 50%
            {{- end }}
            {{- if include "meshwork.foundsDurable" . }}
            - name: MESHWORK_CLUSTER__DEFAULT_DURABLE
              value: "true"
            {{- end }}
            {{- if .Values.pureCache }}
            - name: MESHWORK_CLUSTER__DEFAULT_EVICTION
              value: "on"
            {{- end }}
            {{- if lt $replicas 3 }}
            - name: MESHWORK_CLUSTER__BOOTSTRAP_EXPECT
              value: {{ quote $replicas }}
            - name: MESHWORK_TRANSPORT__SEEDS
              value: {{ include "meshwork.seeds" . }}
            {{- end }}
            {{- if ne (.Values.whenCutOff | default "serve") "serve" }}
            - name: MESHWORK_CLUSTER__WHEN_CUT_OFF
              value: {{ .Values.whenCutOff }}
            {{- end }}
            {{- if eq .Values.defaultReads "leased" }}
            - name: MESHWORK_CLUSTER__DEFAULT_READS
              value: leased
            {{- end }}
            {{- if eq (.Values.placement | default "hash") "slots" }}
            - name: MESHWORK_CLUSTER__PLACEMENT
              value: slots
            {{- end }}
            {{- with include "meshwork.podDomain" . }}
            - name: MESHWORK_RESP__ANNOUNCE_HOSTNAME
              value: $(MESHWORK_NODE__NAME).{{ . }}
            {{- end }}
            {{- if .Values.persistence.enabled }}
            - name: MESHWORK_NODE__DATA_DIR
              value: /var/lib/meshwork/node
            {{- end }}
            {{- if .Values.redis.enabled }}
            - name: MESHWORK_RESP__LISTEN
              value: "[::]:6379"
            - name: MESHWORK_RESP__TOKENS
              value: /etc/meshwork/tokens/tokens
            {{- end }}
            {{- if .Values.redis.allowPlaintext }}
            - name: MESHWORK_RESP__ALLOW_PLAINTEXT
              value: "true"
            {{- end }}
            {{- if include "meshwork.hasKubernetesTls" . }}
            - name: MESHWORK_TLS__CA
              value: /etc/meshwork/tls/ca.crt
            - name: MESHWORK_TLS__CERT
              value: /etc/meshwork/tls/tls.crt
            - name: MESHWORK_TLS__KEY
              value: /etc/meshwork/tls/tls.key
            {{- end }}
            {{- if .Values.monitoring.enabled }}
            - name: MESHWORK_HTTP__TOKENS
              value: /etc/meshwork/tokens/tokens
            {{- end }}
            {{- if .Values.redis.durable }}
            - name: MESHWORK_RESP__DATABASES
              value: db0
            {{- end }}
            {{- with $tier.size }}
            - name: MESHWORK_TIER__SIZE
              value: {{ . }}
            {{- end }}
            {{- with $tier.writePerDay }}
            - name: MESHWORK_TIER__WRITE_PER_DAY
              value: {{ . }}
            {{- end }}
            {{- if $tier.volume }}
            {{- /* Pods on one machine may share a hostPath. */}}
            - name: MESHWORK_TIER__DIR
              value: /var/lib/meshwork-tier/{{ .Release.Namespace }}.$(MESHWORK_NODE__NAME)
            {{- end }}
            {{- if (.Values.encryption).enabled }}
            - name: MESHWORK_ENCRYPTION__KEYS
              value: /etc/meshwork/keys/keys
            {{- end }}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            {{- range until (int .Values.shards) }}
            - name: mesh-{{ . }}
              containerPort: {{ add 7400 . }}
              protocol: UDP
            {{- end }}
            {{- if .Values.redis.enabled }}
            - name: redis
              containerPort: 6379
              protocol: TCP
            {{- end }}
            {{- if .Values.monitoring.enabled }}
            - name: http
              containerPort: 7480
              protocol: TCP
            {{- end }}
          startupProbe:
            exec:
              command: ["meshwork", "check", "--local", "--live"]
            {{- include "meshwork.probeTimes" (list .Values.startupProbe 5 60) | nindent 12 }}
            terminationGracePeriodSeconds: {{ $grace }}
          livenessProbe:
            exec:
              command: ["meshwork", "check", "--local", "--live"]
            {{- include "meshwork.probeTimes" (list .Values.livenessProbe 10 6) | nindent 12 }}
            terminationGracePeriodSeconds: {{ $grace }}
          readinessProbe:
            exec:
              command: ["meshwork", "check", "--local"]
            {{- include "meshwork.probeTimes" (list .Values.readinessProbe 5 2) | nindent 12 }}
          resources:
            {{- include "meshwork.resources" . | nindent 12 }}
          volumeMounts:
            - name: config
              mountPath: /etc/meshwork/config
              readOnly: true
            - name: tls
              mountPath: /etc/meshwork/tls
              readOnly: true
            {{- if $stopTimeout }}
            - name: account
              mountPath: /etc/meshwork/account
              readOnly: true
            {{- end }}
            {{- if $tokens }}
            - name: tokens
              mountPath: /etc/meshwork/tokens
              readOnly: true
            {{- end }}
            {{- if .Values.persistence.enabled }}
            - name: data
              mountPath: /var/lib/meshwork
            {{- end }}
            {{- if $knowsZone }}
            - name: podinfo
              mountPath: /etc/podinfo
              readOnly: true
            {{- end }}
            {{- if $tier.volume }}
            - name: tier
              mountPath: /var/lib/meshwork-tier
            {{- end }}
            {{- if (.Values.encryption).enabled }}
            - name: keys
              mountPath: /etc/meshwork/keys
              readOnly: true
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
        {{- range .Values.extraContainers }}
        - {{ toJson . }}
        {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ $name }}-config
        - name: tls
          secret:
            secretName: {{ include "meshwork.secret" (list . "tls") }}
            defaultMode: 0440
        {{- if $stopTimeout }}
        - name: account
          projected:
            defaultMode: 0440
            sources:
              - serviceAccountToken:
                  path: token
              - configMap:
                  name: kube-root-ca.crt
              - downwardAPI:
                  items:
                    - path: namespace
                      fieldRef:
                        fieldPath: metadata.namespace
        {{- end }}
        {{- if $tokens }}
        - name: tokens
          secret:
            secretName: {{ include "meshwork.secret" (list . "tokens") }}
            defaultMode: 0440
        {{- end }}
        {{- if $knowsZone }}
        - name: podinfo
          downwardAPI:
            items:
              - path: zone
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
        {{- end }}
        {{- with $tier.volume }}
        - {{ set (deepCopy .) "name" "tier" | toJson }}
        {{- end }}
        {{- if (.Values.encryption).enabled }}
        - name: keys
          secret:
            secretName: {{ include "meshwork.secret" (list . "keys") }}
            defaultMode: 0440
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  {{- if .Values.persistence.enabled }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
  {{- end }}
