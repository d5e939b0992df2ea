# Three nodes on one machine, with disks, TLS and passwords. docs/operate/deploy.md shows how to connect.
#
#   docker compose up --detach --wait mesh-0 mesh-1 mesh-2
#   docker compose run --rm cli status
name: meshwork

x-image: &image
  # Profile-guided optimization would double the time of the first start.
  build: {context: ., dockerfile: k8s/Dockerfile, args: {PGO: "no"}}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *image
  # A flag and not MESHWORK_HTTP__LISTEN: the image's health check would ask the address in that variable.
  command: [serve, --set=http.listen=0.0.0.0:7480]
  environment:
    MESHWORK_CLUSTER__NAME: meshwork
    # A new mesh keeps its Redis databases on disk. For a cache, add MESHWORK_CLUSTER__DEFAULT_EVICTION: "on".
    MESHWORK_CLUSTER__DEFAULT_DURABLE: "true"
    # Self-healing: a new node, as one whose volume was lost, replaces a member that stays down.
    MESHWORK_CLUSTER__REPLACE_AFTER: 2m
    MESHWORK_CLUSTER__REMOVE_AFTER: 15m
    MESHWORK_NODE__SHARDS: "1"
    MESHWORK_NODE__DATA_DIR: /var/lib/meshwork
    MESHWORK_TRANSPORT__SEEDS: &seeds mesh-0:7400,mesh-1:7400,mesh-2:7400
    MESHWORK_TLS__CA: /etc/meshwork/ca.pem
    MESHWORK_TLS__CERT: /etc/meshwork/node.pem
    MESHWORK_TLS__KEY: /etc/meshwork/node.key
    # Of mem_limit. The rest is for the store.
    MESHWORK_MEMORY__LIMIT: 50%
    MESHWORK_HTTP__TOKENS: /etc/meshwork/tokens
    MESHWORK_RESP__LISTEN: 0.0.0.0:6379
    MESHWORK_RESP__TOKENS: /etc/meshwork/tokens
  mem_limit: 1g
  restart: unless-stopped
  # A node drains for up to 30 s.
  stop_grace_period: 50s
  depends_on:
    setup: {condition: service_completed_successfully}

services:
  # Makes the certificates and passwords at the first start, and gives the volumes to the user of the nodes.
  setup:
    build: {context: ., dockerfile: k8s/Dockerfile, target: setup, args: {PGO: "no"}}
    network_mode: none
    volumes:
      - authority:/authority
      - node:/node
      - client:/client
      - data-0:/data/0
      - data-1:/data/1
      - data-2:/data/2

  mesh-0:
    <<: *node
    hostname: mesh-0
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:7480:7480"]
    volumes: ["node:/etc/meshwork:ro", "data-0:/var/lib/meshwork"]

  mesh-1:
    <<: *node
    hostname: mesh-1
    ports: ["127.0.0.1:6380:6379", "127.0.0.1:7481:7480"]
    volumes: ["node:/etc/meshwork:ro", "data-1:/var/lib/meshwork"]

  mesh-2:
    <<: *node
    hostname: mesh-2
    ports: ["127.0.0.1:6381:6379", "127.0.0.1:7482:7480"]
    volumes: ["node:/etc/meshwork:ro", "data-2:/var/lib/meshwork"]

  # The command line, as an administrator. The profile keeps `up` from starting it.
  cli:
    <<: *image
    profiles: [cli]
    command: [status]
    environment:
      MESHWORK_SEEDS: *seeds
      MESHWORK_CA: /client/ca.pem
      MESHWORK_CERT: /client/admin.pem
      MESHWORK_KEY: /client/admin.key
    healthcheck: {disable: true}
    volumes: ["client:/client:ro"]

volumes:
  authority:
  node:
  client:
  data-0:
  data-1:
  data-2:
