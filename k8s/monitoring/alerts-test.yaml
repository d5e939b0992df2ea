# `promtool test rules k8s/monitoring/alerts-test.yaml`: each alert fires once for the one node at fault, and stays quiet while a mesh
# restarts node by node. k8s/monitoring/check.py refuses an alert without both cases.
rule_files: [alerts.yaml]
evaluation_interval: 1m

tests:
  - name: a rolling restart is quiet
    interval: 1m
    input_series:
      # Node a restarts for 2 minutes after an hour, node b later.
      - {series: 'up{job="meshwork", instance="a"}', values: '1x60 0x1 1x120'}
      - {series: 'up{job="meshwork", instance="b"}', values: '1x180'}
      - {series: 'meshwork_ready{job="meshwork", instance="a"}', values: '1x60 _x1 0x2 1x120'}
      - {series: 'meshwork_ready{job="meshwork", instance="b"}', values: '1x180'}
      - {series: 'meshwork_peer_up{job="meshwork", instance="b", peer="a"}', values: '1x60 0x1 1x120'}
      - {series: 'meshwork_peer_up{job="meshwork", instance="c", peer="a"}', values: '1x60 0x1 1x120'}
      - {series: 'meshwork_members{job="meshwork", instance="b", state="alive"}', values: '3x60 2x1 3x120'}
      - {series: 'meshwork_members{job="meshwork", instance="b", state="down"}', values: '0x60 1x1 0x120'}
      - {series: 'meshwork_layout_changing{job="meshwork", instance="b"}', values: '0x60 1x20 0x100'}
      - {series: 'meshwork_layout_epoch{job="meshwork", instance="a"}', values: '4x60 _x1 0x1 5x120'}
      - {series: 'meshwork_layout_epoch{job="meshwork", instance="b"}', values: '4x60 5x122'}
      - {series: 'meshwork_partitions{job="meshwork", instance="a", state="missing"}', values: '0x60 _x1 900x10 0x110'}
      - {series: 'meshwork_partitions{job="meshwork", instance="a", state="short"}', values: '0x180'}
      - {series: 'meshwork_hints_pending{job="meshwork", instance="b"}', values: '0x60 800x5 0x115'}
      - {series: 'meshwork_tier_rings_down{job="meshwork", instance="b", reason="stalled"}', values: '0x60 1 0x119'}
      - {series: 'meshwork_tier_wanted_budget_bytes{job="meshwork", instance="b"}', values: '0x180'}
      - {series: 'meshwork_tier_wanted_memory_bytes{job="meshwork", instance="b"}', values: '0x180'}
      - {series: 'meshwork_tier_degraded{job="meshwork", instance="a", reason="slow_disk"}', values: '0x62 1x15 0x100'}
      - {series: 'meshwork_store_up{job="meshwork", instance="b"}', values: '1x180'}
      - {series: 'meshwork_store_unreadable{job="meshwork", instance="b"}', values: '0x180'}
      - {series: 'meshwork_partitions{job="meshwork", instance="a", state="lost"}', values: '0x60 _x1 900x10 0x110'}
      - {series: 'meshwork_out_of_memory_total{job="meshwork", instance="b"}', values: '7x180'}
      - {series: 'meshwork_clock_offset_seconds{job="meshwork", instance="a", peer="b"}', values: '0.002x180'}
      # The second node is far from the first, and always was.
      - {series: 'meshwork_peer_round_trip_seconds{job="meshwork", instance="a", peer="b"}', values: '0.08x180'}
      - {series: 'meshwork_clock_offset_seconds{job="meshwork", instance="c", peer="b"}', values: '-0.1x180'}
      - {series: 'meshwork_tls_cert_expiry_timestamp_seconds{job="meshwork", instance="b"}', values: '1296000x180'}
      - {series: 'meshwork_namespace_errors_total{job="meshwork", namespace="default", kind="unavailable"}', values: '0x60 5 5x120'}
      - {series: 'meshwork_namespace_errors_total{job="meshwork", namespace="default", kind="denied"}', values: '0+6000x180'}
      - {series: 'meshwork_request_duration_seconds_count{job="meshwork", namespace="default", op="get"}', values: '0+60000x180'}
      - {series: 'meshwork_request_duration_seconds_bucket{job="meshwork", op="get", le="0.001"}', values: '0+59900x180'}
      - {series: 'meshwork_request_duration_seconds_bucket{job="meshwork", op="get", le="+Inf"}', values: '0+60000x180'}
    alert_rule_test:
      - {alertname: MeshworkRequestsFail, eval_time: 62m}
      - {alertname: MeshworkRequestsSlow, eval_time: 62m}
      - {alertname: MeshworkOutOfMemory, eval_time: 62m}
      - {alertname: MeshworkTierDown, eval_time: 61m}
      - {alertname: MeshworkTierBudgetUsedUp, eval_time: 70m}
      - {alertname: MeshworkTierSkipsSmallValues, eval_time: 70m}
      - {alertname: MeshworkTierDegraded, eval_time: 78m}
      - {alertname: MeshworkMajorityDown, eval_time: 62m}
      - {alertname: MeshworkNodeDown, eval_time: 62m}
      - {alertname: MeshworkNodeUnreachable, eval_time: 62m}
      - {alertname: MeshworkNodeNotReady, eval_time: 64m}
      - {alertname: MeshworkNoMetrics, eval_time: 62m}
      - {alertname: MeshworkNodeSlow, eval_time: 62m}
      - {alertname: MeshworkClockWrong, eval_time: 62m}
      - {alertname: MeshworkCertificateEnds, eval_time: 62m}
      - {alertname: MeshworkCertificateEndsIn3Days, eval_time: 62m}
      - {alertname: MeshworkLayoutWaits, eval_time: 80m}
      - {alertname: MeshworkLayoutsDiffer, eval_time: 63m}
      - {alertname: MeshworkCopiesNotReady, eval_time: 70m}
      - {alertname: MeshworkMemoryTooSmall, eval_time: 70m}
      - {alertname: MeshworkHintsWait, eval_time: 65m}
      - {alertname: MeshworkStoreDown, eval_time: 62m}
      - {alertname: MeshworkStoreUnreadable, eval_time: 62m}
      - {alertname: MeshworkRecordsLost, eval_time: 72m}

  - name: requests that fail, wait and find less
    interval: 1m
    input_series:
      - {series: 'meshwork_namespace_errors_total{job="meshwork", namespace="users", kind="timeout"}', values: '0+1200x120'}
      - {series: 'meshwork_namespace_errors_total{job="calm", namespace="users", kind="timeout"}', values: '0+300x120'}
      - {series: 'meshwork_request_duration_seconds_count{job="meshwork", namespace="users", op="get"}', values: '0+60000x120'}
      - {series: 'meshwork_request_duration_seconds_count{job="calm", namespace="users", op="get"}', values: '0+60000x120'}
      - {series: 'meshwork_request_duration_seconds_bucket{job="meshwork", op="put", le="0.1"}', values: '0+50000x120'}
      - {series: 'meshwork_request_duration_seconds_bucket{job="meshwork", op="put", le="0.25"}', values: '0+60000x120'}
      - {series: 'meshwork_request_duration_seconds_bucket{job="meshwork", op="put", le="+Inf"}', values: '0+60000x120'}
      - {series: 'meshwork_request_duration_seconds_bucket{job="meshwork", op="get", le="0.1"}', values: '0+60000x120'}
      - {series: 'meshwork_request_duration_seconds_bucket{job="meshwork", op="get", le="+Inf"}', values: '0+60000x120'}
      - {series: 'meshwork_out_of_memory_total{job="meshwork", instance="a"}', values: '7x120'}
      - {series: 'meshwork_out_of_memory_total{job="meshwork", instance="b"}', values: '7+1x120'}
    alert_rule_test:
      - alertname: MeshworkRequestsFail
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: meshwork, severity: critical}
            exp_annotations:
              summary: "2% of the requests to meshwork fail"
              action: "Run `meshwork check` and do what it says; the panel Errors shows the kind and the namespace."
      - alertname: MeshworkRequestsSlow
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: meshwork, op: put, severity: warning}
            exp_annotations:
              summary: "1 of 100 put requests to meshwork takes more than 241ms"
              action: "Look at the CPU and the network of the nodes' machines; add nodes if all of them are busy."
      - alertname: MeshworkOutOfMemory
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: meshwork, instance: b, severity: warning}
            exp_annotations:
              summary: "b refuses writes, because its memory is full of entries that it may not evict"
              action: "Raise memory.limit, add nodes, or delete entries of the namespaces with eviction = none."

  - name: a hit ratio against that of the day before
    interval: 10m
    input_series:
      - {series: 'meshwork_namespace_lookups_total{job="m", namespace="users", result="hit"}', values: '0+54000x144 7776000+30000x30'}
      - {series: 'meshwork_namespace_lookups_total{job="m", namespace="users", result="miss"}', values: '0+6000x144 864000+30000x30'}
      - {series: 'meshwork_namespace_lookups_total{job="m", namespace="calm", result="hit"}', values: '0+54000x144 7776000+50000x30'}
      - {series: 'meshwork_namespace_lookups_total{job="m", namespace="calm", result="miss"}', values: '0+6000x144 864000+10000x30'}
      # Two alerts in the Kubernetes namespace c, which differ only in the namespace of the mesh.
      - {series: 'meshwork_namespace_lookups_total{job="c/meshwork", namespace="a", result="hit"}', values: '0+900x144 129600x30'}
      - {series: 'meshwork_namespace_lookups_total{job="c/meshwork", namespace="a", result="miss"}', values: '0x144 0+900x30'}
      - {series: 'meshwork_namespace_lookups_total{job="c/meshwork", namespace="b", result="hit"}', values: '0+900x144 129600x30'}
      - {series: 'meshwork_namespace_lookups_total{job="c/meshwork", namespace="b", result="miss"}', values: '0x144 0+900x30'}
    alert_rule_test:
      - {alertname: MeshworkHitRatioFell, eval_time: 24h}
      - alertname: MeshworkHitRatioFell
        eval_time: 28h
        exp_alerts:
          - exp_labels: {job: m, namespace: users, mesh_namespace: users, severity: warning}
            exp_annotations:
              summary: "Only 50% of the reads of namespace users find a value"
              action: "Look for a flush, a shorter expiry or more evictions than a day ago; add memory if entries are evicted."
          - exp_labels: {job: c/meshwork, namespace: c, mesh_namespace: a, severity: warning}
            exp_annotations:
              summary: "Only 0% of the reads of namespace a find a value"
              action: "Look for a flush, a shorter expiry or more evictions than a day ago; add memory if entries are evicted."
          - exp_labels: {job: c/meshwork, namespace: c, mesh_namespace: b, severity: warning}
            exp_annotations:
              summary: "Only 0% of the reads of namespace b find a value"
              action: "Look for a flush, a shorter expiry or more evictions than a day ago; add memory if entries are evicted."

  - name: nodes and their machines
    interval: 1m
    input_series:
      # Of two nodes that find each other slow nobody knows which one is.
      - {series: 'meshwork_peer_round_trip_seconds{job="pair", instance="a", peer="b"}', values: '0.001x30 0.2x90'}
      # All others have found b slow for half an hour, and a is slow to b alone.
      - {series: 'meshwork_peer_round_trip_seconds{job="meshwork", instance="a", peer="b"}', values: '0.001x30 0.2x90'}
      - {series: 'meshwork_peer_round_trip_seconds{job="meshwork", instance="c", peer="b"}', values: '0.001x30 0.3x90'}
      - {series: 'meshwork_peer_round_trip_seconds{job="meshwork", instance="b", peer="a"}', values: '0.001x30 0.2x90'}
      - {series: 'meshwork_peer_round_trip_seconds{job="meshwork", instance="c", peer="a"}', values: '0.001x120'}
      - {series: 'meshwork_members{job="meshwork", instance="a", state="alive"}', values: '2x60'}
      - {series: 'meshwork_members{job="meshwork", instance="a", state="down"}', values: '1x60'}
      - {series: 'meshwork_members{job="meshwork", instance="b", state="alive"}', values: '1x60'}
      - {series: 'meshwork_members{job="meshwork", instance="b", state="down"}', values: '2x60'}
      - {series: 'meshwork_peer_up{job="meshwork", instance="a", peer="c"}', values: '0x60'}
      - {series: 'meshwork_peer_up{job="meshwork", instance="b", peer="c"}', values: '0x60'}
      - {series: 'meshwork_peer_up{job="meshwork", instance="a", peer="b"}', values: '1x60'}
      - {series: 'meshwork_peer_up{job="meshwork", instance="d", peer="b"}', values: '0x60'}
      - {series: 'meshwork_ready{job="meshwork", instance="a"}', values: '1x60'}
      - {series: 'meshwork_ready{job="meshwork", instance="b"}', values: '0x60'}
      - {series: 'up{job="prod/meshwork", instance="b"}', values: '0x60'}
      - {series: 'up{job="other", instance="b"}', values: '0x60'}
      - {series: 'meshwork_clock_offset_seconds{job="meshwork", instance="a", peer="b"}', values: '-2x60'}
      - {series: 'meshwork_clock_offset_seconds{job="meshwork", instance="c", peer="b"}', values: '-2x60'}
      - {series: 'meshwork_clock_offset_seconds{job="meshwork", instance="b", peer="a"}', values: '2x60'}
      - {series: 'meshwork_clock_offset_seconds{job="meshwork", instance="c", peer="a"}', values: '0x60'}
      - {series: 'meshwork_tls_cert_expiry_timestamp_seconds{job="meshwork", instance="a"}', values: '867600x60'}
      - {series: 'meshwork_tls_cert_expiry_timestamp_seconds{job="meshwork", instance="b"}', values: '90000x60'}
    alert_rule_test:
      - alertname: MeshworkMajorityDown
        eval_time: 1h
        exp_alerts:
          - exp_labels: {job: meshwork, instance: b, severity: critical}
            exp_annotations:
              summary: "b reaches no majority of the mesh"
              action: "Start the nodes that are down, or repair the network between them; `meshwork check` names them."
      - alertname: MeshworkNodeDown
        eval_time: 1h
        exp_alerts:
          - exp_labels: {job: meshwork, peer: c, severity: warning}
            exp_annotations:
              summary: "c is down"
              action: "Start it again; if it is lost, run `meshwork node remove c --wait`."
      - alertname: MeshworkNodeUnreachable
        eval_time: 1h
        exp_alerts:
          - exp_labels: {job: meshwork, peer: b, severity: warning}
            exp_annotations:
              summary: "Some nodes do not reach b, and others do"
              action: "Let UDP pass between the addresses of all nodes, in both directions; `meshwork check` names the pairs."
      - alertname: MeshworkNodeNotReady
        eval_time: 1h
        exp_alerts:
          - exp_labels: {job: meshwork, instance: b, severity: warning}
            exp_annotations:
              summary: "b runs and does not serve clients"
              action: "Run `meshwork check --local` on it for the reason; `meshwork node undrain` ends a drain."
      - alertname: MeshworkNoMetrics
        eval_time: 1h
        exp_alerts:
          - exp_labels: {job: prod/meshwork, namespace: prod, instance: b, severity: warning}
            exp_annotations:
              summary: "Prometheus cannot read the metrics of b"
              action: "Read the error on the page Targets of Prometheus; then check the node, http.listen and the token."
      - alertname: MeshworkNodeSlow
        eval_time: 1h
        exp_alerts:
          - exp_labels: {job: meshwork, peer: b, severity: warning}
            exp_annotations:
              summary: "b answers the other nodes only after 200ms"
              action: "Look at the CPU, the memory and the network of its machine: requests that need its copies wait for it."
      - alertname: MeshworkClockWrong
        eval_time: 1h
        exp_alerts:
          - exp_labels: {job: meshwork, peer: b, severity: warning}
            exp_annotations:
              summary: "The clock of b's machine is 2s off"
              action: "Set it right, and check the time service (NTP) of that machine."
      - alertname: MeshworkCertificateEnds
        eval_time: 1h
        exp_alerts:
          - exp_labels: {job: meshwork, instance: a, severity: warning}
            exp_annotations:
              summary: "The certificate of a ends in 10d 0h 0m 0s"
              action: "Issue a new one with `meshwork cert node` and replace its file; no restart is needed."
          - exp_labels: {job: meshwork, instance: b, severity: warning}
            exp_annotations:
              summary: "The certificate of b ends in 1d 0h 0m 0s"
              action: "Issue a new one with `meshwork cert node` and replace its file; no restart is needed."
      - alertname: MeshworkCertificateEndsIn3Days
        eval_time: 1h
        exp_alerts:
          - exp_labels: {job: meshwork, instance: b, severity: critical}
            exp_annotations:
              summary: "The certificate of b ends in 1d 0h 0m 0s; then no node talks to it"
              action: "Issue a new one with `meshwork cert node` and replace its file now; no restart is needed."

  - name: the layout and the copies
    interval: 1m
    input_series:
      - {series: 'meshwork_layout_changing{job="meshwork", instance="a"}', values: '1x90'}
      - {series: 'meshwork_layout_changing{job="calm", instance="a"}', values: '0x90'}
      - {series: 'meshwork_layout_epoch{job="meshwork", instance="a"}', values: '4x90'}
      - {series: 'meshwork_layout_epoch{job="meshwork", instance="b"}', values: '5x90'}
      - {series: 'meshwork_layout_epoch{job="calm", instance="a"}', values: '4x90'}
      - {series: 'meshwork_partitions{job="meshwork", instance="b", state="missing"}', values: '12x90'}
      - {series: 'meshwork_partitions{job="meshwork", instance="a", state="missing"}', values: '0x90'}
      - {series: 'meshwork_partitions{job="meshwork", instance="b", state="short"}', values: '3x90'}
      - {series: 'meshwork_partitions{job="meshwork", instance="a", state="short"}', values: '0x90'}
      - {series: 'meshwork_hints_pending{job="meshwork", instance="b"}', values: '800x90'}
      - {series: 'meshwork_hints_pending{job="meshwork", instance="a"}', values: '0x90'}
      - {series: 'meshwork_tier_rings_down{job="meshwork", instance="b", reason="failed"}', values: '2x90'}
      - {series: 'meshwork_tier_wanted_budget_bytes{job="meshwork", instance="b"}', values: '644245094400x90'}
      - {series: 'meshwork_tier_wanted_budget_bytes{job="meshwork", instance="a"}', values: '0x90'}
      - {series: 'meshwork_tier_wanted_memory_bytes{job="meshwork", instance="b"}', values: '12884901888x90'}
      - {series: 'meshwork_tier_wanted_memory_bytes{job="meshwork", instance="a"}', values: '0x90'}
      - {series: 'meshwork_tier_degraded{job="meshwork", instance="b", reason="slow_disk"}', values: '1x90'}
      - {series: 'meshwork_tier_degraded{job="meshwork", instance="b", reason="damaged_records"}', values: '0x90'}
      - {series: 'meshwork_store_up{job="meshwork", instance="b"}', values: '0x90'}
      - {series: 'meshwork_store_up{job="meshwork", instance="a"}', values: '1x90'}
      - {series: 'meshwork_store_unreadable{job="meshwork", instance="b"}', values: '1x90'}
      - {series: 'meshwork_store_unreadable{job="meshwork", instance="a"}', values: '0x90'}
      - {series: 'meshwork_partitions{job="meshwork", instance="b", state="lost"}', values: '5x90'}
    alert_rule_test:
      - alertname: MeshworkLayoutWaits
        eval_time: 61m
        exp_alerts:
          - exp_labels: {job: meshwork, severity: warning}
            exp_annotations:
              summary: "A change of the layout of meshwork has not ended for an hour"
              action: "Run `meshwork plan show`: it says what the change waits for."
      - alertname: MeshworkLayoutsDiffer
        eval_time: 61m
        exp_alerts:
          - exp_labels: {job: meshwork, severity: warning}
            exp_annotations:
              summary: "The nodes of meshwork have different layouts"
              action: "Run `meshwork check`: it names the nodes that are behind; let UDP pass between them and the others."
      - alertname: MeshworkCopiesNotReady
        eval_time: 61m
        exp_alerts:
          - exp_labels: {job: meshwork, instance: b, state: missing, severity: warning}
            exp_annotations:
              summary: "12 partitions of b are not in sync and do not vote"
              action: "Run `meshwork check rollout`: it says what the node waits for. Stop no other node before it ends."
      - alertname: MeshworkMemoryTooSmall
        eval_time: 61m
        exp_alerts:
          - exp_labels: {job: meshwork, instance: b, state: short, severity: warning}
            exp_annotations:
              summary: "b has too little memory for 3 partitions of its disk"
              action: "Set tier.size if the node had a tier, or raise memory.limit or memory_max, and restart it."
      - alertname: MeshworkHintsWait
        eval_time: 61m
        exp_alerts:
          - exp_labels: {job: meshwork, instance: b, severity: warning}
            exp_annotations:
              summary: "b keeps 800 writes for owners that do not take them"
              action: "Start the nodes that are down; if one is lost, run `meshwork node remove NAME --wait`."
      - alertname: MeshworkTierDown
        eval_time: 61m
        exp_alerts:
          - exp_labels: {job: meshwork, instance: b, reason: failed, severity: warning}
            exp_annotations:
              summary: "b moves no values to its SSD tier (failed), and evicts them"
              action: "Run `meshwork check`: it names the fault and its fix. The node tries again every minute."
      - alertname: MeshworkTierBudgetUsedUp
        eval_time: 61m
        exp_alerts:
          - exp_labels: {job: meshwork, instance: b, severity: warning}
            exp_annotations:
              summary: "b has used up the write budget of its SSD tier, and evicts values"
              action: "Raise tier.write_per_day to 600GiB if the SSD is rated for it, and restart the node."
      - alertname: MeshworkTierSkipsSmallValues
        eval_time: 61m
        exp_alerts:
          - exp_labels: {job: meshwork, instance: b, severity: warning}
            exp_annotations:
              summary: "b evicts values under 512 bytes, which its SSD tier does not take"
              action: "Raise memory.limit to 12GiB, or store larger values. A larger tier.size does not help."
      - alertname: MeshworkTierDegraded
        eval_time: 61m
        exp_alerts:
          - exp_labels: {job: meshwork, instance: b, reason: slow_disk, severity: warning}
            exp_annotations:
              summary: "The SSD tier of b loses or delays many values (slow_disk)"
              action: "Run `meshwork check`: it names the cause and its fix."
      - alertname: MeshworkStoreDown
        eval_time: 61m
        exp_alerts:
          - exp_labels: {job: meshwork, instance: b, severity: warning}
            exp_annotations:
              summary: "b stores no writes, so namespaces with ack = log or fsync lack its vote"
              action: "Run `meshwork check`: it names the cause, such as a full disk or damage, and its fix."
      - alertname: MeshworkStoreUnreadable
        eval_time: 61m
        exp_alerts:
          - exp_labels: {job: meshwork, instance: b, severity: warning}
            exp_annotations:
              summary: "b cannot read some records of its store"
              action: "Check its disk, and run `meshwork check`. After damage, restart the node: it keeps the readable records."
      - alertname: MeshworkRecordsLost
        eval_time: 61m
        exp_alerts:
          - exp_labels: {job: meshwork, instance: b, state: lost, severity: critical}
            exp_annotations:
              summary: "b has lost records of 5 partitions, and no other owner has supplied them"
              action: "Bring all nodes up. If no other owner has the data, follow the advice of `meshwork check`."

  - name: one region is cut off, and another lags for a minute
    interval: 1m
    input_series:
      - {series: 'meshwork_region_lag_seconds{job="meshwork", instance="a", region="ap"}', values: '0+60x10'}
      - {series: 'meshwork_region_lag_seconds{job="meshwork", instance="b", region="ap"}', values: '0+30x10'}
      - {series: 'meshwork_region_lag_seconds{job="meshwork", instance="a", region="us"}', values: '0.1x3 90 0.1x6'}
    alert_rule_test:
      - {alertname: MeshworkRegionLags, eval_time: 2m}
      - alertname: MeshworkRegionLags
        eval_time: 4m
        exp_alerts:
          - exp_labels: {job: meshwork, region: ap, severity: warning}
            exp_annotations:
              summary: "The region ap lags behind meshwork by 4m 0s"
              action: "Run `meshwork check`: it names the fault of the link. If the region is lost, run `meshwork region remove NAME`."
