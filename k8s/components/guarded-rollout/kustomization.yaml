# Kubernetes replaces no pod after a change. `k8s/rollout` does, and only while all nodes are up and in sync.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

patches:
  - target:
      kind: StatefulSet
      name: meshwork
    patch: |-
      - op: replace
        path: /spec/updateStrategy
        value: {type: OnDelete}
