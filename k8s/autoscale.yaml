# An example for KEDA: adds nodes when meshwork_nodes_wanted rises, and never removes one (README.md, "Autoscaling").
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: meshwork
  labels:
    app.kubernetes.io/name: meshwork
spec:
  scaleTargetRef:
    kind: StatefulSet
    name: meshwork
  minReplicaCount: 3
  maxReplicaCount: 9
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        # Each removal moves data, and keeps the pod's disk. So the example leaves it to k8s/scale.
        scaleDown:
          selectPolicy: Disabled
        scaleUp:
          stabilizationWindowSeconds: 120
          policies:
            - {type: Pods, value: 3, periodSeconds: 600}
  triggers:
    - type: prometheus
      # With the threshold 1, the number of pods is the result of the query. Kubernetes ignores a difference of up to
      # 10 %, so from 10 pods on, one more wanted node adds no pod.
      metricType: AverageValue
      metadata:
        serverAddress: http://prometheus-operated.monitoring:9090
        query: max(meshwork_nodes_wanted{job="cache/meshwork"})
        threshold: "1"
