{{- /* The files of k8s/base and k8s/overlays give the reasons for these fields. */}}
{{- $replicas := int .Values.replicas }}
{{- $running := int (dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace "meshwork")) }}
{{- if lt $replicas $running }}
{{- fail (printf "replicas is %d and the mesh has %d pods, so data would be lost. Set replicas to %d, or first run `k8s/scale %d`." $replicas $running $running $replicas) }}
{{- end }}
{{- $tokens := or .Values.redis.enabled .Values.monitoring.enabled }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: meshwork
  labels:
    app.kubernetes.io/name: meshwork
spec:
  serviceName: meshwork
  replicas: {{ $replicas }}
  podManagementPolicy: Parallel
  minReadySeconds: {{ ternary 10 0 (gt $replicas 1) }}
  updateStrategy:
    type: {{ ternary "OnDelete" "RollingUpdate" .Values.guardedRollout }}
  selector:
    matchLabels:
      app.kubernetes.io/name: meshwork
  template:
    metadata:
      labels:
        app.kubernetes.io/name: meshwork
      annotations:
        {{- /* A changed configuration replaces the pods. */}}
        checksum/config: {{ include "meshwork.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 50
      {{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
      {{- with get $.Values $field }}
      {{ $field }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - maxSkew: 1
          topologyKey: {{ . }}
          {{- if $.Values.requireZones }}
          whenUnsatisfiable: DoNotSchedule
          minDomains: 3
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: meshwork
        {{- end }}
      containers:
        - name: meshwork
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          {{- with .Values.image.pullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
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
              valueFrom:
                resourceFieldRef:
                  resource: requests.cpu
                  divisor: "1"
            - name: MESHWORK_TRANSPORT__ADVERTISE
              value: $(POD_IP):7400
            {{- if lt $replicas 3 }}
            - name: MESHWORK_CLUSTER__BOOTSTRAP_EXPECT
              value: {{ quote $replicas }}
            - name: MESHWORK_TRANSPORT__SEEDS
              value: meshwork-0.meshwork:7400{{ if eq $replicas 2 }},meshwork-1.meshwork:7400{{ end }}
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
            {{- if .Values.certManager.enabled }}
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
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            exec:
              command: ["meshwork", "check", "--local", "--live"]
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            exec:
              command: ["meshwork", "check", "--local"]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          resources:
            requests:
              cpu: {{ quote .Values.shards }}
              memory: {{ .Values.memory }}
            limits:
              memory: {{ .Values.memory }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: config
              mountPath: /etc/meshwork/config
              readOnly: true
            - name: tls
              mountPath: /etc/meshwork/tls
              readOnly: true
            {{- if $tokens }}
            - name: tokens
              mountPath: /etc/meshwork/tokens
              readOnly: true
            {{- end }}
            {{- if .Values.persistence.enabled }}
            - name: data
              mountPath: /var/lib/meshwork
            {{- end }}
            {{- if .Values.requireZones }}
            - name: podinfo
              mountPath: /etc/podinfo
              readOnly: true
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: meshwork-config
        - name: tls
          secret:
            secretName: meshwork-tls
            defaultMode: 0440
        {{- if $tokens }}
        - name: tokens
          secret:
            secretName: meshwork-tokens
            defaultMode: 0440
        {{- end }}
        {{- if .Values.requireZones }}
        - name: podinfo
          downwardAPI:
            items:
              - path: zone
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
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
