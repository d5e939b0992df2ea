# Made from alerts.yaml by `python3 k8s/monitoring/check.py --write`: change that file.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: meshwork
  labels:
    app.kubernetes.io/name: meshwork
spec:
  groups:
    - name: meshwork-ratios
      rules:
        # Answers that tell a client of a fault of the mesh, against all answers.
        - record: job:meshwork_failures:ratio_rate5m
          expr: >-
            sum by (job) (rate(meshwork_namespace_errors_total{kind=~"unavailable|unknown|timeout|overloaded|out_of_memory"}[5m]))
            / sum by (job) (rate(meshwork_request_duration_seconds_count[5m]))
        - record: job:meshwork_failures:ratio_rate1h
          expr: >-
            sum by (job) (rate(meshwork_namespace_errors_total{kind=~"unavailable|unknown|timeout|overloaded|out_of_memory"}[1h]))
            / sum by (job) (rate(meshwork_request_duration_seconds_count[1h]))
        - record: job_namespace:meshwork_hits:ratio_rate30m
          expr: >-
            sum by (job, namespace) (rate(meshwork_namespace_lookups_total{result="hit"}[30m]))
            / (sum by (job, namespace) (rate(meshwork_namespace_lookups_total[30m])) > 1)

    - name: meshwork-requests
      rules:
        # The short window ends the alert soon after the fault; the long one keeps a single burst quiet.
        - alert: MeshworkRequestsFail
          expr: job:meshwork_failures:ratio_rate5m > 0.01 and job:meshwork_failures:ratio_rate1h > 0.01
          labels:
            severity: critical
            namespace: &kubernetes_namespace >-
              {{ if match "/" $labels.job }}{{ reReplaceAll "/.*" "" $labels.job }}{{ else }}{{ $labels.namespace }}{{ end }}
          annotations:
            summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.job }} fail"
            action: "Run `meshwork check` and do what it says; the panel Errors shows the kind and the namespace."
        - alert: MeshworkRequestsSlow
          expr: histogram_quantile(0.99, sum by (job, op, le) (rate(meshwork_request_duration_seconds_bucket[5m]))) > 0.1
          for: 10m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "1 of 100 {{ $labels.op }} requests to {{ $labels.job }} takes more than {{ $value | humanizeDuration }}"
            action: "Look at the CPU and the network of the nodes' machines; add nodes if all of them are busy."
        - alert: MeshworkOutOfMemory
          expr: increase(meshwork_out_of_memory_total[10m]) > 0
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "{{ $labels.instance }} refuses writes, because its memory is full of entries that it may not evict"
            action: "Raise memory.limit, add nodes, or delete entries of the namespaces with eviction = none."
        - alert: MeshworkHitRatioFell
          expr: job_namespace:meshwork_hits:ratio_rate30m < 0.8 * job_namespace:meshwork_hits:ratio_rate30m offset 1d
          for: 30m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
            mesh_namespace: "{{ $labels.namespace }}"
          annotations:
            summary: "Only {{ $value | humanizePercentage }} of the reads of namespace {{ $labels.namespace }} find a value"
            action: "Look for a flush, a shorter expiry or more evictions than a day ago; add memory if entries are evicted."

    - name: meshwork-nodes
      rules:
        - alert: MeshworkMajorityDown
          expr: meshwork_members{state="down"} * 2 >= ignoring (state) sum without (state) (meshwork_members)
          for: 1m
          labels:
            severity: critical
            namespace: *kubernetes_namespace
          annotations:
            summary: "{{ $labels.instance }} reaches no majority of the mesh"
            action: "Start the nodes that are down, or repair the network between them; `meshwork check` names them."
        - alert: MeshworkNodeDown
          expr: max by (job, peer) (meshwork_peer_up) == 0
          for: 2m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "{{ $labels.peer }} is down"
            action: "Start it again; if it is lost, run `meshwork node remove {{ $labels.peer }} --wait`."
        - alert: MeshworkNodeUnreachable
          expr: min by (job, peer) (meshwork_peer_up) == 0 and max by (job, peer) (meshwork_peer_up) == 1
          for: 5m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "Some nodes do not reach {{ $labels.peer }}, and others do"
            action: "Let UDP pass between the addresses of all nodes, in both directions; `meshwork check` names the pairs."
        - alert: MeshworkNodeNotReady
          expr: meshwork_ready == 0
          for: 5m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "{{ $labels.instance }} runs and does not serve clients"
            action: "Run `meshwork check --local` on it for the reason; `meshwork node undrain` ends a drain."
        - alert: MeshworkNoMetrics
          expr: up{job=~"(.+/)?meshwork"} == 0
          for: 5m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "Prometheus cannot read the metrics of {{ $labels.instance }}"
            action: "Read the error on the page Targets of Prometheus; then check the node, http.listen and the token."
        - alert: MeshworkNodeSlow
          expr: |
            min by (job, peer) (meshwork_peer_round_trip_seconds) > 0.05
              and min by (job, peer) (meshwork_peer_round_trip_seconds)
                > 10 * min by (job, peer) (min_over_time(meshwork_peer_round_trip_seconds[1d]))
              and count by (job, peer) (meshwork_peer_round_trip_seconds) > 1
          for: 5m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "{{ $labels.peer }} answers the other nodes only after {{ $value | humanizeDuration }}"
            action: "Look at the CPU, the memory and the network of its machine: requests that need its copies wait for it."
        - alert: MeshworkClockWrong
          expr: min by (job, peer) (abs(meshwork_clock_offset_seconds)) > 0.25
          for: 10m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "The clock of {{ $labels.peer }}'s machine is {{ $value | humanizeDuration }} off"
            action: "Set it right, and check the time service (NTP) of that machine."
        - alert: MeshworkCertificateEnds
          expr: meshwork_tls_cert_expiry_timestamp_seconds - time() < 14 * 86400
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
            action: "Issue a new one with `meshwork cert node` and replace its file; no restart is needed."
        - alert: MeshworkCertificateEndsIn3Days
          expr: meshwork_tls_cert_expiry_timestamp_seconds - time() < 3 * 86400
          labels:
            severity: critical
            namespace: *kubernetes_namespace
          annotations:
            summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}; then no node talks to it"
            action: "Issue a new one with `meshwork cert node` and replace its file now; no restart is needed."

    - name: meshwork-data
      rules:
        - alert: MeshworkLayoutWaits
          expr: max by (job) (meshwork_layout_changing) == 1
          for: 1h
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "A change of the layout of {{ $labels.job }} has not ended for an hour"
            action: "Run `meshwork plan show`: it says what the change waits for."
        - alert: MeshworkLayoutsDiffer
          expr: max by (job) (meshwork_layout_epoch) != min by (job) (meshwork_layout_epoch)
          for: 10m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "The nodes of {{ $labels.job }} have different layouts"
            action: "Run `meshwork check`: it names the nodes that are behind; let UDP pass between them and the others."
        - alert: MeshworkCopiesNotReady
          expr: meshwork_partitions{state="missing"} > 0
          for: 30m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "{{ $value }} partitions of {{ $labels.instance }} are not in sync and do not vote"
            action: "Run `meshwork check rollout`: it says what the node waits for. Stop no other node before it ends."
        - alert: MeshworkMemoryTooSmall
          expr: meshwork_partitions{state="short"} > 0
          for: 5m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "{{ $labels.instance }} has too little memory for {{ $value }} partitions of its disk"
            action: "Set tier.size if the node had a tier, or raise memory.limit or memory_max, and restart it."
        - alert: MeshworkHintsWait
          expr: meshwork_hints_pending > 0
          for: 15m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "{{ $labels.instance }} keeps {{ $value }} writes for owners that do not take them"
            action: "Start the nodes that are down; if one is lost, run `meshwork node remove NAME --wait`."
        - alert: MeshworkTierDown
          expr: meshwork_tier_rings_down > 0
          for: 2m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "{{ $labels.instance }} moves no values to its SSD tier ({{ $labels.reason }}), and evicts them"
            action: "Run `meshwork check`: it names the fault and its fix. The node tries again every minute."
        - alert: MeshworkTierBudgetUsedUp
          expr: meshwork_tier_wanted_budget_bytes > 0
          for: 5m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "{{ $labels.instance }} has used up the write budget of its SSD tier, and evicts values"
            action: "Raise tier.write_per_day to {{ $value | humanize1024 }}B if the SSD is rated for it, and restart the node."
        - alert: MeshworkTierSkipsSmallValues
          expr: meshwork_tier_wanted_memory_bytes > 0
          for: 5m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "{{ $labels.instance }} evicts values under 512 bytes, which its SSD tier does not take"
            action: "Raise memory.limit to {{ $value | humanize1024 }}B, or store larger values. A larger tier.size does not help."
        # The gauge covers 15 minutes, so a single burst does not fire.
        - alert: MeshworkTierDegraded
          expr: meshwork_tier_degraded > 0
          for: 20m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "The SSD tier of {{ $labels.instance }} loses or delays many values ({{ $labels.reason }})"
            action: "Run `meshwork check`: it names the cause and its fix."
        - alert: MeshworkStoreDown
          expr: meshwork_store_up == 0
          for: 1m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "{{ $labels.instance }} stores no writes, so namespaces with ack = log or fsync lack its vote"
            action: "Run `meshwork check`: it names the cause, such as a full disk or damage, and its fix."
        - alert: MeshworkStoreUnreadable
          expr: meshwork_store_unreadable > 0
          for: 1m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "{{ $labels.instance }} cannot read some records of its store"
            action: "Check its disk, and run `meshwork check`. After damage, restart the node: it keeps the readable records."
        # Other owners usually fill such a node within minutes.
        - alert: MeshworkRecordsLost
          expr: meshwork_partitions{state="lost"} > 0
          for: 15m
          labels:
            severity: critical
            namespace: *kubernetes_namespace
          annotations:
            summary: "{{ $labels.instance }} has lost records of {{ $value }} partitions, and no other owner has supplied them"
            action: "Bring all nodes up. If no other owner has the data, follow the advice of `meshwork check`."

    - name: meshwork-regions
      rules:
        # A rolling restart of the other region delays deletes for as long as one of its nodes is down.
        - alert: MeshworkRegionLags
          expr: max by (job, region) (meshwork_region_lag_seconds) >= 60
          for: 2m
          labels:
            severity: warning
            namespace: *kubernetes_namespace
          annotations:
            summary: "The region {{ $labels.region }} lags behind {{ $labels.job }} by {{ $value | humanizeDuration }}"
            action: "Run `meshwork check`: it names the fault of the link. If the region is lost, run `meshwork region remove NAME`."
