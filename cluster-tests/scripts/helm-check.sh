#!/usr/bin/env bash
# Lints and renders the Helm chart, without a cluster. kubernetes-test.sh runs it.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/checks.sh"

CHART=$ROOT/node/deploy/helm
PATH=$CACHE/helm/bin:$PATH
[[ -x $CACHE/helm/bin/helm ]] || quietly micromamba create -y -p "$CACHE/helm" -c conda-forge kubernetes-helm
work=$(mktemp -d)
trap summarize EXIT

cat >"$work/all.yml" <<'END'
image: {repository: imprint, tag: 20270101, pullSecrets: [registry]}
settings: {limits.max_connections: 1000000, kafka: {auto_create_topics: true}, auth.admins: ["oidc:deployer", root, ops]}
env: [{name: TZ, value: UTC}]
secrets: [bucket]
schemaRegistry: true
clusterFile: {tenants: [{prefix: team-, max_bytes: 500GiB}]}
storage: {className: fast}
nodeSelector: {pool: log}
tolerations: [{key: log, operator: Exists}]
podLabels: {team: log}
podAnnotations: {team: log}
tls: {issuerRef: {name: clients}, peerSecret: peers, peerIssuerRef: {name: peers}}
external: {type: LoadBalancer, host: "kafka-{id}.example.com", grpcPort: 7460, annotations: {name: "lb-{id}"}, sourceRanges: [192.0.2.0/24]}
monitoring: {labels: {release: prometheus}}
END
blocks "$ROOT/docs/kubernetes.md" secure >"$work/secure.yml"
blocks "$ROOT/docs/kubernetes.md" operate >"$work/operate.yml"
blocks "$ROOT/docs/kubernetes.md" topics >"$work/topics.yml"
blocks "$ROOT/docs/kubernetes.md" gateway >"$work/gateway.yml"
ALL=(-f "$work/secure.yml" -f "$work/operate.yml" -f "$work/topics.yml" -f "$work/all.yml")

bare() { helm template log "$CHART" --kube-version 1.28.0 --set image.repository=imprint "$@"; }
render() { bare --set insecure=true "$@"; }
all() { bare "${ALL[@]}" "$@"; }
lint() { helm lint --strict --kube-version 1.28.0 "$CHART" --set image.repository=imprint "$@"; }
pod_template() { all --set "replicas=$1" -s templates/nodes.yaml | sed -n '/^  template:/,$p' | grep .; }
same_pods() { pod_template 3 >"$work/three" && pod_template 5 | diff "$work/three" -; }
lacks() { "${@:2}" >"$work/got" && ! grep -F -- "$1" "$work/got"; }
gateway() { all -f "$work/gateway.yml" "$@"; }
packaged() { helm package "$CHART" -d "$work" && CHART=$work/imprint-$(version).tgz all; }

check "the defaults pass the lint" lint --set insecure=true
check "all options pass the lint" lint "${ALL[@]}"
check "the default tag is the product's version" prints "imprint:$(version)" render
check "a tag may be a number" prints imprint:20270101 all
check "the number of nodes does not change a pod" same_pods
check "a large number stays whole" prints '"IMPRINT_LIMITS_MAX_CONNECTIONS", value: "1000000"' all
check "a nested setting is a variable" prints '"IMPRINT_KAFKA_AUTO_CREATE_TOPICS", value: "true"' all
check "a setting overrides the chart's" prints '"IMPRINT_AUTH_REQUIRED", value: "false"' all --set settings.auth.required=false
check "probes follow tls.http" prints 'path: /readyz, port: http, scheme: HTTP}' all --set settings.tls.http=off
echo 'settings: {tls.http: off}' >"$work/off.yml"
check "YAML's off stays off" prints '"IMPRINT_TLS_HTTP", value: "off"' all -f "$work/off.yml"
check "probes follow YAML's off" prints 'path: /readyz, port: http, scheme: HTTP}' all -f "$work/off.yml"
check "each node has a worker to itself" prints '"requiredDuringSchedulingIgnoredDuringExecution":[{"labelSelector"' render
check "a given affinity is kept beside that" prints '"topologyKey":"rack"},{"labelSelector"' \
  render --set 'affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].topologyKey=rack'
check "nodes may share workers on request" lacks podAntiAffinity render --set spread.hosts=DoNotSchedule
check "jobs log in as the first administrator" prints 'value: "root"' all -s templates/users.yaml
check "the registry answers at the Service's names" prints '"IMPRINT_CONSOLE_HOSTS", value: "log-imprint,log-imprint.default,' all
check "each load balancer has its annotation" prints '"name":"lb-3"' all
check "the certificate has each outside name" prints kafka-3.example.com all -s templates/certificates.yaml
check "a certificate takes an IPv6 address as one" prints 'ipAddresses: ["fd00::1"]' all --set 'external.type=NodePort,external.host=[fd00::1]'
check "a gateway's Services stay inside" lacks externalTrafficPolicy gateway
check "its nodes share a port" prints 'EXTERNAL_PORT_STEP, value: "0"' gateway
check "their certificate has its names" prints kafka-3.example.com gateway -s templates/certificates.yaml
check "without topics there is no job for them" lacks imprint-topics render
check "a topic's large number stays whole" prints '{\"retention.ms\":31536000000}' \
  render --set-json 'topics=[{"name": "a", "config": {"retention.ms": 31536000000}}]'
check "the topics' job keeps its log" lacks hook-succeeded all -s templates/topics.yaml
check "the topics' job logs in with TLS" prints IMPRINT_CLIENT_CA all -s templates/topics.yaml
check "without a cluster's file there is no job for it" lacks imprint-file render
check "a job applies the cluster's file" prints /file/cluster.json all -s templates/cluster-file.yaml
check "that file's sections are checked" fails_with tenats render --set 'clusterFile.tenats[0].prefix=a'
check "the backup's pod has the nodes' labels" prints 'team: log' all -s templates/backup.yaml
check "and their annotations" prints 'annotations: {"team":"log"}' all -s templates/backup.yaml
check "and their service account" prints 'serviceAccountName: log-imprint' all -s templates/backup.yaml
check "no label makes it a node" lacks 'component: node' all -s templates/backup.yaml --set 'podLabels.app\.kubernetes\.io/component=node'
check "other jobs get no cloud role" lacks team all -s templates/users.yaml
check "the image's user is a number, as runAsNonRoot needs" grep -x 'USER 7460:7460' "$ROOT/Dockerfile"
check "the packaged chart has the alerts" prints 'alert: ImprintClusterDown' packaged

check "an open cluster needs a choice" fails_with insecure=true bare
check "so do logins without TLS" fails_with insecure=true bare --set auth.adminSecret=admin
check "and TLS without logins" fails_with insecure=true bare --set tls.secret=tls
check "the nodes are told of that choice" prints '"IMPRINT_AUTH_REQUIRED", value: "false"' render
check "and of that of logins without TLS" prints '"IMPRINT_TLS_PEER", value: "off"' render --set auth.adminSecret=admin
check "jobs then send their password" prints IMPRINT_ALLOW_PLAINTEXT_LOGIN render --set auth.adminSecret=admin
check "the image is required" fails_with image.repository render --set image.repository=
check "a misspelt value is refused" fails_with replica render --set replica=5
check "the seeds are the chart's" fails_with 'must not set seeds' render --set settings.seeds=a:1
check "an open cluster is not exposed" fails_with external.insecure render --set external.type=NodePort
check "load balancers need a name each" fails_with '{id}' all --set external.host=kafka.example.com
check "so do nodes behind a gateway" fails_with '{id}' gateway --set external.host=kafka.example.com
check "two protocols do not share a port" fails_with 'are both 443' gateway --set external.grpcPort=443
check "a topic is listed once" fails_with 'lists "a" twice' render --set 'topics[0].name=a,topics[1].name=a'
check "a topic's name is checked" fails_with 'a b' render --set 'topics[0].name=a b'
check "a topic's fields are checked" fails_with partition render --set 'topics[0].name=a,topics[0].partition=2'
check "users need an administrator" fails_with auth.adminSecret render --set 'auth.users[0].secret=billing'
check "a backup has one destination" fails_with 'either backup.url or backup.claim' all --set backup.claim=backups
check "a scraper needs a user" fails_with monitoring.userSecret all --set monitoring.userSecret=
