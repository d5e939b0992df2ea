apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: meshwork
spec:
  # A disk outlives its pod, so that nothing is lost by a mistake. k8s/scale deletes the disks of nodes that left.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  template:
    spec:
      # A zone, or a machine, takes one copy with it and never two. Without minDomains the scheduler counts only the
      # zones that have machines now, and may put all pods into one. Without nodeTaintsPolicy a tainted machine, such as
      # the control plane, counts as empty, and no other machine gets a second pod.
      topologySpreadConstraints:
        - $patch: replace
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: DoNotSchedule
          minDomains: 3
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: meshwork
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          minDomains: 3
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: meshwork
      containers:
        - name: meshwork
          env:
            - name: MESHWORK_NODE__DATA_DIR
              value: /var/lib/meshwork/node
            - name: MESHWORK_CLUSTER__DEFAULT_DURABLE
              value: "true"
          resources:
            requests:
              cpu: "2"
              memory: 4Gi
            limits:
              memory: 4Gi
          volumeMounts:
            - name: data
              mountPath: /var/lib/meshwork
            - name: podinfo
              mountPath: /etc/podinfo
              readOnly: true
      volumes:
        # The pod's own zone, where nodes look for it. Kubernetes copies this label to pods since 1.35.
        - name: podinfo
          downwardAPI:
            items:
              - path: zone
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
