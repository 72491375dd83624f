# Three nodes on one machine. Works with `docker compose` and with docker-compose 1.29.
#
#   docker compose up -d --build --wait  three nodes, ready when it returns (1.29 has no --wait)
#   imprint --server localhost:7460 cluster status
#   docker compose down                  stops them; `down -v` deletes the data as well
#
# To run a published image, export its name as CLUSTER_IMAGE, `docker pull` it, and write --no-build for --build.
#
# Each node has two listeners for clients, because a node is reached by two names and tells each client where a leader is:
# the default one (7460) says imprint-N:7460 to clients on this network, `host` (7463) says localhost and the mapped port to
# clients on the machine. Host ports of the nodes: 7460, 7470, 7480 gRPC; +1 RPC between nodes; +2 HTTP (console, metrics, health).
# Kafka clients use imprint-N:9092 on this network, and 127.0.0.1:19092, 19093 and 19094 on the machine.
# The schema registry is at http://imprint-N:8081 on this network, and at http://localhost:8081, 8082 and 8083 on the machine.
# All ports are bound to loopback: there is no authentication, and the advertised localhost means nothing to other machines anyway.

x-node: &node
  # Not IMPRINT_IMAGE: a node that is started from the same shell would refuse that as an unknown setting.
  image: ${CLUSTER_IMAGE:-imprint:dev}
  # imprint-1 builds the image for all nodes, unless it is there.
  pull_policy: never
  restart: unless-stopped
  # SIGTERM hands leadership over and lets requests end; this is how long that may take before SIGKILL.
  stop_grace_period: 30s
  healthcheck:
    test: ["CMD", "imprint", "cluster", "wait-ready", "--local", "--server", "127.0.0.1:7460", "--timeout", "3s"]
    interval: 2s
    timeout: 4s
    start_period: 30s
    retries: 3

x-environment: &environment
  IMPRINT_SEEDS: imprint-1:7461,imprint-2:7461,imprint-3:7461
  IMPRINT_DATA_DIR: /data
  # Open to all who reach a node: the other containers of this network, and the users of this machine.
  IMPRINT_AUTH_REQUIRED: "false"
  IMPRINT_LISTEN_CLIENT: 0.0.0.0:7460
  IMPRINT_LISTEN_PEER: 0.0.0.0:7461
  IMPRINT_LISTEN_HTTP: 0.0.0.0:7462
  IMPRINT_LISTEN_REGISTRY: 0.0.0.0:8081
  IMPRINT_CONSOLE_HOSTS: imprint-1,imprint-2,imprint-3,imprint-4,imprint-5
  IMPRINT_KAFKA_AUTO_CREATE_TOPICS: "true"
  IMPRINT_CONSOLE_MESSAGES: "true"
  IMPRINT_CONSOLE_ACTIONS: "true"

services:
  imprint-1:
    <<: *node
    build:
      context: .
      # Set these variables to build on other base images, or with another cargo profile.
      args: [RUST_IMAGE, RUNTIME_IMAGE, BUILD_PROFILE]
    environment:
      <<: *environment
      IMPRINT_NODE_ID: "1"
      IMPRINT_ADVERTISE_CLIENT: imprint-1:7460
      IMPRINT_ADVERTISE_PEER: imprint-1:7461
      IMPRINT_LISTENERS: host=0.0.0.0:7463@localhost:7460
      IMPRINT_KAFKA_LISTENERS: net=0.0.0.0:9092@imprint-1:9092,host=0.0.0.0:9093@127.0.0.1:19092
    ports: ["127.0.0.1:7460:7463", "127.0.0.1:7461:7461", "127.0.0.1:7462:7462", "127.0.0.1:19092:9093", "127.0.0.1:8081:8081"]
    volumes: ["imprint-1:/data"]

  imprint-2:
    <<: *node
    environment:
      <<: *environment
      IMPRINT_NODE_ID: "2"
      IMPRINT_ADVERTISE_CLIENT: imprint-2:7460
      IMPRINT_ADVERTISE_PEER: imprint-2:7461
      IMPRINT_LISTENERS: host=0.0.0.0:7463@localhost:7470
      IMPRINT_KAFKA_LISTENERS: net=0.0.0.0:9092@imprint-2:9092,host=0.0.0.0:9093@127.0.0.1:19093
    ports: ["127.0.0.1:7470:7463", "127.0.0.1:7471:7461", "127.0.0.1:7472:7462", "127.0.0.1:19093:9093", "127.0.0.1:8082:8081"]
    volumes: ["imprint-2:/data"]

  imprint-3:
    <<: *node
    environment:
      <<: *environment
      IMPRINT_NODE_ID: "3"
      IMPRINT_ADVERTISE_CLIENT: imprint-3:7460
      IMPRINT_ADVERTISE_PEER: imprint-3:7461
      IMPRINT_LISTENERS: host=0.0.0.0:7463@localhost:7480
      IMPRINT_KAFKA_LISTENERS: net=0.0.0.0:9092@imprint-3:9092,host=0.0.0.0:9093@127.0.0.1:19094
    ports: ["127.0.0.1:7480:7463", "127.0.0.1:7481:7461", "127.0.0.1:7482:7462", "127.0.0.1:19094:9093", "127.0.0.1:8083:8081"]
    volumes: ["imprint-3:/data"]

  # They join after `imprint member add`: see docs/operations.md. `docker compose --profile grow down` stops all five.
  imprint-4:
    <<: *node
    profiles: [grow]
    environment:
      <<: *environment
      IMPRINT_NODE_ID: "4"
      IMPRINT_ADVERTISE_CLIENT: imprint-4:7460
      IMPRINT_ADVERTISE_PEER: imprint-4:7461
      IMPRINT_LISTENERS: host=0.0.0.0:7463@localhost:7490
      IMPRINT_KAFKA_LISTENERS: net=0.0.0.0:9092@imprint-4:9092,host=0.0.0.0:9093@127.0.0.1:19095
    ports: ["127.0.0.1:7490:7463", "127.0.0.1:7491:7461", "127.0.0.1:7492:7462", "127.0.0.1:19095:9093", "127.0.0.1:8084:8081"]
    volumes: ["imprint-4:/data"]

  imprint-5:
    <<: *node
    profiles: [grow]
    environment:
      <<: *environment
      IMPRINT_NODE_ID: "5"
      IMPRINT_ADVERTISE_CLIENT: imprint-5:7460
      IMPRINT_ADVERTISE_PEER: imprint-5:7461
      IMPRINT_LISTENERS: host=0.0.0.0:7463@localhost:7500
      IMPRINT_KAFKA_LISTENERS: net=0.0.0.0:9092@imprint-5:9092,host=0.0.0.0:9093@127.0.0.1:19096
    ports: ["127.0.0.1:7500:7463", "127.0.0.1:7501:7461", "127.0.0.1:7502:7462", "127.0.0.1:19096:9093", "127.0.0.1:8085:8081"]
    volumes: ["imprint-5:/data"]

  # `docker compose --profile observe up -d`: alerts on http://localhost:9090/alerts, the dashboard on http://localhost:3000.
  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    profiles: [observe]
    restart: unless-stopped
    command: --config.file=/observe/prometheus.yml --storage.tsdb.path=/prometheus
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["./docs/observe:/observe:ro", "prometheus:/prometheus"]

  grafana:
    image: ${GRAFANA_IMAGE:-grafana/grafana:12.1.0}
    profiles: [observe]
    restart: unless-stopped
    environment:
      # Anyone may view, and nobody can log in with a default password.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_BASIC_ENABLED: "false"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/provisioning/dashboards/imprint.json
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES: "false"
      GF_NEWS_NEWS_FEED_ENABLED: "false"
      GF_PLUGINS_PREINSTALL_DISABLED: "true"
      GF_PLUGINS_PUBLIC_KEY_RETRIEVAL_DISABLED: "true"
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./docs/observe/grafana/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ./docs/observe/grafana/datasources:/etc/grafana/provisioning/datasources:ro

volumes:
  imprint-1:
  imprint-2:
  imprint-3:
  imprint-4:
  imprint-5:
  prometheus:
