{{- include "meshwork.defaults" . }}
{{- /* Renders nothing. Rejects values that fit the schema, but would lose data or keep the pods from working. */}}
{{- $name := include "meshwork.name" . }}
{{- $values := .Values }}

{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) }}
{{- fail (printf "fullnameOverride %q cannot name pods. Use up to 52 lowercase letters, digits and inner hyphens, and start with a letter." $name) }}
{{- end }}

{{- /* The installed mesh. `lookup` finds nothing if the chart is only rendered. */}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $owner := dig "metadata" "annotations" "meta.helm.sh/release-name" .Release.Name $installed }}
{{- if ne $owner .Release.Name }}
{{- fail (printf "The mesh %q in this namespace belongs to the release %q. Give this release its own name with fullnameOverride." $name $owner) }}
{{- end }}
{{- if and .Release.IsUpgrade (not $installed) }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $isOurs := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name }}
{{- /* A parent chart may add a second mesh to its release. */}}
{{- if and $isOurs (not (contains "/charts/" $.Template.Name)) }}
{{- fail (printf "The name %q would replace the mesh %q with an empty one. Set fullnameOverride to %q, or install a second release." $name .metadata.name .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
{{- $replicas := int $values.replicas }}
{{- $running := int (dig "spec" "replicas" 0 $installed) }}
{{- if lt $replicas $running }}
{{- $mesh := ternary "" (printf "MESH=%s " $name) (eq $name "meshwork") }}
{{- fail (printf "replicas is %d, which would shrink the mesh of %d pods. Set replicas to %d, or first run `%sk8s/scale %d`." $replicas $running $running $mesh $replicas) }}
{{- end }}

{{- if and $installed $values.certManager.enabled (not (include "meshwork.lacksSecret" (list . "ca"))) (include "meshwork.lacksSecret" (list . "authority")) }}
{{- fail (printf "cert-manager would replace the authority in %s-ca, and the nodes would no longer recognize their mesh. Remove certManager.enabled, or install a new mesh." $name) }}
{{- end }}

{{- /* The pod. */}}
{{- range list "commonLabels" "podLabels" }}
{{- if hasKey (get $values . | default dict) "app.kubernetes.io/name" }}
{{- fail (printf "%s sets app.kubernetes.io/name, which selects the pods. Remove that label." .) }}
{{- end }}
{{- end }}
{{- $set := (include (print .Template.BasePath "/statefulset.yaml") . | fromYaml).spec }}
{{- $pod := $set.template.spec }}
{{- $node := first $pod.containers }}
{{- $volumes := $pod.volumes }}
{{- range $set.volumeClaimTemplates }}{{ $volumes = append $volumes .metadata }}{{ end }}
{{- range list
  (list "env" "name" $node.env "Remove it, and change settings of the node with `settings`.")
  (list "extraVolumes" "name" $volumes "Choose another name.")
  (list "extraVolumeMounts" "mountPath" $node.volumeMounts "Choose another path.")
  (list "extraContainers or initContainers" "name" (concat $pod.containers ($pod.initContainers | default list)) "Choose another name.")
}}
{{- $rule := . }}
{{- $seen := list }}
{{- range index $rule 2 }}
{{- $key := get . (index $rule 1) }}
{{- if has $key $seen }}
{{- fail (printf "%s has %q, which the pod already uses. %s" (first $rule) $key (last $rule)) }}
{{- end }}
{{- $seen = append $seen $key }}
{{- end }}
{{- end }}
{{- $volumeNames := list }}
{{- range $volumes }}{{ $volumeNames = append $volumeNames .name }}{{ end }}
{{- range $values.extraVolumeMounts }}
{{- if not (has .name $volumeNames) }}
{{- fail (printf "extraVolumeMounts names the volume %q, which the pod lacks. Add it to extraVolumes." .name) }}
{{- end }}
{{- end }}
{{- range $resource, $limit := $node.resources.limits }}
{{- $request := get $node.resources.requests $resource | default 0 }}
{{- if gt (include "meshwork.quantity" $request | float64) (include "meshwork.quantity" $limit | float64) }}
{{- fail (printf "The %s request %v exceeds its limit %v. Lower resources.requests.%s, or raise resources.limits.%s." $resource $request $limit $resource $resource) }}
{{- end }}
{{- end }}

{{- /* The Redis port. */}}
{{- $service := $values.service | default dict }}
{{- $type := $service.type | default "ClusterIP" }}
{{- if and (ne $type "ClusterIP") (not $values.redis.enabled) }}
{{- fail "service.type applies to the Redis port, which is closed. Set redis.enabled=true, or remove service.type." }}
{{- end }}
{{- range $field, $_ := omit $service "type" "annotations" }}
{{- if or (eq $type "ClusterIP") (and (eq $type "NodePort") (hasPrefix "loadBalancer" $field)) }}
{{- fail (printf "service.%s does not apply to the type %s. Remove it, or set service.type=LoadBalancer." $field $type) }}
{{- end }}
{{- end }}
{{- if and $values.redis.allowPlaintext (not $values.redis.enabled) }}
{{- fail "redis.allowPlaintext applies to the Redis port, which is closed. Set redis.enabled=true, or remove redis.allowPlaintext." }}
{{- end }}
{{- if and $values.secrets.hosts (not (include "meshwork.makesCertificates" .)) }}
{{- fail "secrets.hosts applies only to certificates that the Job makes. Put the names into your own certificate, or into certManager.dnsNames." }}
{{- end }}
{{- if $values.redis.durable }}
{{- if $values.pureCache }}
{{- fail "pureCache evicts any key, and redis.durable keeps every key. Remove pureCache or redis.durable." }}
{{- end }}
{{- if not $values.persistence.enabled }}
{{- fail "redis.durable needs a disk. Set persistence.enabled=true." }}
{{- end }}
{{- if ne (include "meshwork.setting" (dig "resp" "databases" "db0" $values.settings) | splitList "," | first) "db0" }}
{{- fail "redis.durable keeps database 0 in the namespace db0, but settings.resp.databases names another. Put db0 first in that list." }}
{{- end }}
{{- range $values.namespaces }}
{{- if and (eq (toString .name) "db0") (eq (toString .ack) "mem") }}
{{- fail "redis.durable needs the namespace db0 on disk, but it has ack: mem. Set its ack to log or fsync." }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Tier and encryption. */}}
{{- $tier := $values.tier | default dict }}
{{- if and (or $tier.volume $tier.writePerDay) (not $tier.size) }}
{{- fail "The tier has no size. Set tier.size, or remove the other values of tier." }}
{{- end }}
{{- if $tier.size }}
{{- $bytes := include "meshwork.quantity" $tier.size | float64 }}
{{- if lt $bytes (mulf $values.shards 0x4p20) }}
{{- fail (printf "tier.size %s is below 4Mi for each shard. Raise it." $tier.size) }}
{{- else if $tier.volume }}
{{- if and $tier.volume.persistentVolumeClaim (gt $replicas 1) }}
{{- fail "tier.volume names one claim, but each node needs its own. Use an `ephemeral` volume." }}
{{- end }}
{{- else if not $values.persistence.enabled }}
{{- fail "tier.size needs a disk. Set persistence.enabled=true, or tier.volume." }}
{{- else if ge $bytes (include "meshwork.quantity" $values.persistence.size | float64) }}
{{- fail (printf "tier.size %s does not fit persistence.size %s. Lower it, or set tier.volume. If you have grown the disks, use settings.tier.size." $tier.size $values.persistence.size) }}
{{- end }}
{{- end }}
{{- if and ($values.secrets).keys (not ($values.encryption).enabled) }}
{{- fail "secrets.keys is set, but encryption is off. Set encryption.enabled=true, or remove secrets.keys." }}
{{- end }}
{{- range list
  (list "tier.size" $tier.size "tier" "size")
  (list "tier.volume" $tier.volume "tier" "dir")
  (list "tier.writePerDay" $tier.writePerDay "tier" "write_per_day")
  (list "encryption.enabled" ($values.encryption).enabled "encryption" "keys")
}}
{{- if and (index . 1) (dig (index . 2) (last .) "" $values.settings) }}
{{- fail (printf "settings.%s.%s would override %s. Remove one of them." (index . 2) (last .) (first .)) }}
{{- end }}
{{- end }}

{{- /* Regions. */}}
{{- range $region, $link := $values.regions }}
{{- if contains "PRIVATE KEY" ($link.ca | default "") }}
{{- fail (printf "regions.%s.ca holds a private key, which a ConfigMap would expose. Give only that region's ca.pem." $region) }}
{{- else if not (contains "-----BEGIN CERTIFICATE-----" ($link.ca | default "")) }}
{{- fail (printf "regions.%s.ca holds no certificate. Give that region's ca.pem with --set-file regions.%s.ca=FILE." $region $region) }}
{{- end }}
{{- range $link.seeds }}
{{- if or (not (regexMatch "^[^ /,]+:[1-9][0-9]{0,4}$" .)) (gt (splitList ":" . | last | atoi) 65535) }}
{{- fail (printf "regions.%s.seeds has %q, which is no address. Write HOST:PORT, such as mesh.example:7400." $region .) }}
{{- end }}
{{- end }}
{{- if and $values.networkPolicy.enabled (not $link.peers) }}
{{- fail (printf "The network policy would block the region %s. Set regions.%s.peers to its addresses, such as [{ipBlock: {cidr: 10.8.0.0/16}}]." $region $region) }}
{{- end }}
{{- end }}
