# Four nodes with four drives each, and Prometheus. Start with `make up`, which creates .env with random
# credentials. For evaluation only: production clusters run one node per machine (docs/deploy/cluster.md).

x-node: &node
  image: holdfast:local
  pull_policy: never # node1 builds the image for all four; parallel builds of one tag can fail
  restart: unless-stopped
  stop_grace_period: 15s
  labels:
    holdfast.allow-chaos: ${ALLOW_CHAOS:-no} # "yes" allows `holdfast chaos run --against compose`
  environment: &environment
    # For two sites: a=node{1...2}:9002/data/disk{1...4} b=node{3...4}:9002/data/disk{1...4}
    HOLDFAST_VOLUMES: node{1...4}:9002/data/disk{1...4}
    HOLDFAST_ROOT_USER: ${HOLDFAST_ROOT_USER:?run `make up`, or set it in .env}
    HOLDFAST_ROOT_PASSWORD: ${HOLDFAST_ROOT_PASSWORD:?run `make up`, or set it in .env}
    HOLDFAST_CLUSTER_SECRET: ${HOLDFAST_CLUSTER_SECRET:?run `make up`, or set it in .env}
    HOLDFAST_REGION: ${HOLDFAST_REGION:-us-east-1}
    HOLDFAST_PARITY: ${HOLDFAST_PARITY:-}
    HOLDFAST_FEATURE_LEVEL: ${HOLDFAST_FEATURE_LEVEL:-}
    HOLDFAST_PEER_TRANSPORT: ${HOLDFAST_PEER_TRANSPORT:-auto} # grpc sends all peer traffic over gRPC
    HOLDFAST_WORKERS: ${HOLDFAST_WORKERS:-1} # four nodes share the cores of one machine
    HOLDFAST_ALERT_URLS: ${HOLDFAST_ALERT_URLS:-}
    HOLDFAST_LOG_LEVEL: ${HOLDFAST_LOG_LEVEL:-info}
  healthcheck:
    test: [CMD, holdfast, healthcheck]
    interval: 30s
    timeout: 5s
    retries: 3
    start_period: 30s
  sysctls:
    # Connections to a powered-off machine time out in seconds instead of 15 minutes.
    net.ipv4.tcp_retries2: 5
  security_opt:
    - no-new-privileges:true
  cap_drop:
    - ALL

services:
  node1:
    <<: *node
    build: .
    hostname: node1
    environment:
      <<: *environment
      HOLDFAST_NODE: node1:9002
    ports: ["9000:9000", "9001:9001"]
    volumes:
      - node1-disk1:/data/disk1
      - node1-disk2:/data/disk2
      - node1-disk3:/data/disk3
      - node1-disk4:/data/disk4

  node2:
    <<: *node
    hostname: node2
    environment:
      <<: *environment
      HOLDFAST_NODE: node2:9002
    ports: ["9010:9000", "9011:9001"]
    volumes:
      - node2-disk1:/data/disk1
      - node2-disk2:/data/disk2
      - node2-disk3:/data/disk3
      - node2-disk4:/data/disk4

  node3:
    <<: *node
    hostname: node3
    environment:
      <<: *environment
      HOLDFAST_NODE: node3:9002
    ports: ["9020:9000", "9021:9001"]
    volumes:
      - node3-disk1:/data/disk1
      - node3-disk2:/data/disk2
      - node3-disk3:/data/disk3
      - node3-disk4:/data/disk4

  node4:
    <<: *node
    hostname: node4
    environment:
      <<: *environment
      HOLDFAST_NODE: node4:9002
    ports: ["9030:9000", "9031:9001"]
    volumes:
      - node4-disk1:/data/disk1
      - node4-disk2:/data/disk2
      - node4-disk3:/data/disk3
      - node4-disk4:/data/disk4

  prometheus:
    image: prom/prometheus:v2.53.2
    restart: unless-stopped
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.retention.time=15d
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./monitoring/prometheus/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    healthcheck:
      test: [CMD, wget, --quiet, --tries=1, --spider, http://127.0.0.1:9090/-/healthy]
      interval: 30s
      timeout: 5s
      retries: 3

volumes:
  node1-disk1:
  node1-disk2:
  node1-disk3:
  node1-disk4:
  node2-disk1:
  node2-disk2:
  node2-disk3:
  node2-disk4:
  node3-disk1:
  node3-disk2:
  node3-disk3:
  node3-disk4:
  node4-disk1:
  node4-disk2:
  node4-disk3:
  node4-disk4:
  prometheus:
