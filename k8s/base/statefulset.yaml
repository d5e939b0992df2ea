apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: meshwork
  labels:
    app.kubernetes.io/name: meshwork
spec:
  serviceName: meshwork
  replicas: 3
  # The first layout waits for three members: one by one, the first pod would never become ready.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  updateStrategy:
    type: RollingUpdate
    # Without this field, a broken pod that is deleted during a rollout returns with the old revision.
    rollingUpdate:
      partition: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: meshwork
  template:
    metadata:
      labels:
        app.kubernetes.io/name: meshwork
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A node waits up to a day until it can stop without a loss. Drain then takes up to 30 s, and the rest 20 s.
      terminationGracePeriodSeconds: 86450
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # Lets the process read the mounted keys.
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: meshwork
        # A machine gets a second pod only when all machines have one.
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: meshwork
      containers:
        - name: meshwork
          # `kustomize edit set image meshwork=REGISTRY/meshwork:0.2.0` in an overlay.
          image: meshwork:0.2.0
          args: ["serve", "--config", "/etc/meshwork/config/meshwork.toml"]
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
            - name: MESHWORK_MACHINE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            - name: MESHWORK_POD_ACCOUNT
              value: /etc/meshwork/account
            - name: MESHWORK_NODE__LEAVE_TIMEOUT
              value: 86400s
          ports:
            - name: mesh-0
              containerPort: 7400
              protocol: UDP
            - name: mesh-1
              containerPort: 7401
              protocol: UDP
          # Ready in seconds; five minutes for a slow image or a name that resolves late.
          startupProbe:
            exec:
              command: ["meshwork", "check", "--local", "--live"]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 60
            # A node that hangs must not get the long grace period of the pod.
            terminationGracePeriodSeconds: 50
          livenessProbe:
            exec:
              command: ["meshwork", "check", "--local", "--live"]
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 50
          readinessProbe:
            exec:
              command: ["meshwork", "check", "--local"]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          resources:
            # Memory: request = limit, so the node's own limit is one it really has. CPU: no limit, which would throttle
            # a shard in the middle of a batch.
            requests:
              cpu: "2"
              memory: 1Gi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: config
              mountPath: /etc/meshwork/config
              readOnly: true
            # The directory, never one file of it (subPath): a renewed certificate must reach the pod.
            - name: tls
              mountPath: /etc/meshwork/tls
              readOnly: true
            - name: account
              mountPath: /etc/meshwork/account
              readOnly: true
      volumes:
        - name: config
          configMap:
            name: meshwork-config
        - name: tls
          secret:
            secretName: meshwork-tls
            defaultMode: 0440
        # As the usual token of a pod, but sidecars do not get it.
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
