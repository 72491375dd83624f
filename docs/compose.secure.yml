# Adds TLS and authentication to docker-compose.yml. From the repository's root:
#
#   export COMPOSE_FILE=docker-compose.yml:docs/compose.secure.yml
#   docker compose up -d --build --wait
#   docker compose exec imprint-1 imprint cluster status
#
# All nodes share one volume with every key, which suits a single machine. security.md has the steps for real hosts.

x-node: &node
  depends_on:
    certificates:
      condition: service_completed_successfully
  volumes: ["tls:/tls:ro"]

x-environment: &environment
  IMPRINT_TLS_CA: /tls/ca.crt
  IMPRINT_AUTH_REQUIRED: "true"
  # For the health check and for `docker compose exec`.
  IMPRINT_CLIENT_CA: /tls/ca.crt
  IMPRINT_CLIENT_CERT: /tls/admin.crt
  IMPRINT_CLIENT_KEY: /tls/admin.key

services:
  certificates:
    image: ${CLUSTER_IMAGE:-imprint:dev}
    pull_policy: never
    command: tls init /data --if-not-exists --node 1=imprint-1 --node 2=imprint-2 --node 3=imprint-3 --node 4=imprint-4 --node 5=imprint-5
    healthcheck:
      disable: true
    # A new volume takes its owner from the image's /data.
    volumes: ["tls:/data"]

  imprint-1:
    <<: *node
    environment:
      <<: *environment
      IMPRINT_TLS_CERT: /tls/node-1.crt
      IMPRINT_TLS_KEY: /tls/node-1.key

  imprint-2:
    <<: *node
    environment:
      <<: *environment
      IMPRINT_TLS_CERT: /tls/node-2.crt
      IMPRINT_TLS_KEY: /tls/node-2.key

  imprint-3:
    <<: *node
    environment:
      <<: *environment
      IMPRINT_TLS_CERT: /tls/node-3.crt
      IMPRINT_TLS_KEY: /tls/node-3.key

  imprint-4:
    <<: *node
    environment:
      <<: *environment
      IMPRINT_TLS_CERT: /tls/node-4.crt
      IMPRINT_TLS_KEY: /tls/node-4.key

  imprint-5:
    <<: *node
    environment:
      <<: *environment
      IMPRINT_TLS_CERT: /tls/node-5.crt
      IMPRINT_TLS_KEY: /tls/node-5.key

  # Gives Prometheus, which runs as `nobody`, a user that may only describe the cluster.
  prometheus-user:
    image: ${CLUSTER_IMAGE:-imprint:dev}
    pull_policy: never
    profiles: [observe]
    depends_on:
      imprint-1:
        condition: service_healthy
    user: root
    environment:
      <<: *environment
      IMPRINT_SERVER: imprint-1:7460
    entrypoint: [sh, -ec]
    command:
      - |
        imprint user create prometheus --no-password || true  # it may exist; otherwise the grant fails too
        imprint acl grant prometheus describe --cluster
        cp /tls/ca.crt /tls/ca.key /tmp
        imprint tls issue /tmp --client prometheus
        install -o 65534 -m 0600 /tmp/ca.crt /tmp/prometheus.crt /tmp/prometheus.key /out
    healthcheck:
      disable: true
    tmpfs: /tmp
    volumes: ["tls:/tls:ro", "prometheus-tls:/out"]

  prometheus:
    depends_on:
      prometheus-user:
        condition: service_completed_successfully
    command: --config.file=/observe/prometheus.secure.yml --storage.tsdb.path=/prometheus
    volumes: ["prometheus-tls:/tls:ro"]

volumes:
  prometheus-tls:
  tls:
