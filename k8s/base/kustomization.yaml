# A three-node mesh in one namespace. Use it as it is, or as the base of an overlay that sets image, sizes and zones.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - service.yaml
  - statefulset.yaml
  - poddisruptionbudget.yaml
  - role.yaml

# The name ends in a hash of the content, so a changed setting rolls the pods, one at a time.
configMapGenerator:
  - name: meshwork-config
    files:
      - meshwork.toml
