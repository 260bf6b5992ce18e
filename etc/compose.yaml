# Three nodes on one Docker host (docs/guide/kubernetes.md). In a checkout:
#   hypercache keygen secrets/keys && openssl rand -hex 24 > secrets/password
#   sudo chown -R 10001 secrets
#   docker compose -f etc/compose.yaml up --build

x-environment: &environment
  HYPERCACHE_NODE_REPLACE_FORMER_SELF: "true"
  HYPERCACHE_CLUSTER_BOOTSTRAP_EXPECT: "3"
  HYPERCACHE_CLUSTER_JOIN: node-1:7379,node-2:7379,node-3:7379
  HYPERCACHE_CLUSTER_LISTEN: 0.0.0.0:7379
  HYPERCACHE_RESP_LISTEN: 0.0.0.0:6379
  HYPERCACHE_RESP_PASSWORD_FILE: /run/secrets/password
  HYPERCACHE_SECURITY_AUTH: hmac
  HYPERCACHE_SECURITY_KEY_FILE: /run/secrets/keys
  HYPERCACHE_MEMORY_MAXMEMORY: 512mb

x-node: &node
  image: hypercache:0.8.0
  # Only node-1 builds the image, because parallel builds of one tag conflict. No registry has it.
  pull_policy: never
  environment: *environment
  secrets: [keys, password]
  read_only: true
  cap_drop: [ALL]
  mem_limit: 1g
  restart: unless-stopped
  # A node with the last copy of a slot waits up to 60 s, and then up to 10 s for its clients.
  stop_grace_period: 90s

services:
  node-1:
    <<: *node
    build: {context: .., dockerfile: etc/Dockerfile}
    command: [node, --name=node-1, --advertise=node-1]
    ports: ["127.0.0.1:6379:6379"]
    volumes: ["node-1:/data"]
  node-2:
    <<: *node
    command: [node, --name=node-2, --advertise=node-2]
    ports: ["127.0.0.1:6380:6379"]
    volumes: ["node-2:/data"]
  node-3:
    <<: *node
    command: [node, --name=node-3, --advertise=node-3]
    ports: ["127.0.0.1:6381:6379"]
    volumes: ["node-3:/data"]

volumes: {node-1: {}, node-2: {}, node-3: {}}

secrets:
  keys: {file: ../secrets/keys}
  password: {file: ../secrets/password}
