#!/usr/bin/env bash
# Runs the Helm chart on the cluster of kubernetes-local.sh, with the commands of docs/kubernetes.md.
#
# usage: kubernetes-test.sh IMPRINT [PART...]
#
# The image imprint:dev must be there. IMPRINT is the machine's own binary for the client side. The parts are plaintext, secure and ipv6.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/checks.sh"

export REPOSITORY=${IMAGE%:*} TAG=${IMAGE#*:}
CHART=node/deploy/helm
KAFKA_PORT=30090
GRPC_PORT=30460
# Ends a stuck run on a loaded machine.
WAIT_SECONDS=300

main() {
  local part
  cd "$ROOT"
  work=$(mktemp -d)
  trap finish EXIT
  # For the gateway, and to bootstrap: librdkafka 2.0 looks for an IPv6 address in a certificate with its brackets.
  { cat /etc/hosts && echo "$WORKER_IP" kafka-{1,2,3}.example.com; } >"$work/hosts"
  mount --bind "$work/hosts" /etc/hosts
  for part; do "$part"; done
}

# The test's cluster has one worker.
helm() { if [[ $1 == install ]]; then command helm "$@" --set spread.hosts=DoNotSchedule; else command helm "$@"; fi; }
export -f helm

plaintext() {
  use_namespace plain
  check "the manual's first commands deliver a message" prints hello manual install
  check "a Kafka client reads it through the Service" prints hello kcat -b imprint.plain.svc.cluster.local -C -t greetings -e -q
  check "the root file system is read-only" fails_with 'Read-only file system' kubectl exec imprint-1 -- touch /tmp/file
  check "a node's rack is its zone" prints "$ZONE" kubectl exec imprint-1 -- imprint cluster status
  check "a bad setting stops the update at the first pod" bad_setting
  check "the next upgrade repairs it" upgrade --set settings.log_format=json
  check "all pods are updated" kubectl rollout status statefulset imprint --timeout "${WAIT_SECONDS}s"
  check "the chart is uninstalled" uninstall
  export_released "$work/released" "${RELEASES[0]}"
  check "the last release's chart is installed" helm install imprint "$work/released/$CHART" --set "image.repository=$REPOSITORY,image.tag=$TAG" --wait
  check "it is upgraded to this one, with topics" upgrade --wait --set insecure=true -f <(blocks docs/kubernetes.md topics)
  check "they exist" has_topic orders 6
  check "the message is still there" prints hello kubectl exec imprint-3 -- imprint consume greetings --exit-at-end
  check "the chart is uninstalled" uninstall
}

secure() {
  use_namespace secure
  check "the secrets are created" make_secrets
  check "the chart is installed with TLS and users" install_secure
  check "an anonymous client is refused" fails_with UNAUTHENTICATED imprint topic list
  IMPRINT_PASSWORD=$(password imprint-admin)
  export IMPRINT_USER=admin IMPRINT_PASSWORD
  check "the chart's topic is seen through the node ports" has_topic orders 6
  check "a Kafka client produces through them" kafka -P -t orders -l <(seq 1000)
  check "Kafka's metadata has the outside addresses" prints "broker 2 at $WORKER_IP:$((KAFKA_PORT + 2))" kafka -L
  check "the user has no other right" fails_with PERMISSION_DENIED as billing topic delete orders --yes
  check "the monitoring user scrapes a node" prints 'imprint_ready 1' scrape
  topics
  lost_majority

  "$IMPRINT" audit run audit --ledger "$work/ledger" --duration 1h --pause 100ms >"$work/audit" 2>&1 &
  audit=$!
  check "the audit runs" audit_advances
  check "a user's secret changes" kubectl patch secret billing -p '{"stringData": {"password": "another password"}}'
  TAG=next check "the manual's rolling upgrade works" manual upgrade
  check "all pods run the new image" prints 'imprint:next imprint:next imprint:next' pods '.spec.containers[0].image'
  check "the new password works" has_orders
  check "the audit runs" audit_advances
  one_node_down

  local first
  first=$(pods .metadata.uid)
  check "the manual grows the cluster to five nodes" manual grow
  check "five members hold replicas" members 5
  check "the audited partition moves to the new nodes" imprint topic move audit --to 3,4,5 --wait
  check "a Kafka client reads everything" has_orders
  check "the audit runs" audit_advances
  check "shrinking below the replication factor is refused" fails_with imprint-members upgrade --set replicas=2
  check "the job says why" prints 'topic orders has 3 replicas' kubectl logs job/imprint-members
  check "no member has left" members 5
  check "one leaves, as in an interrupted shrink" imprint member remove 5 --yes --wait
  check "an upgrade to the former size brings it back" back_to_five
  check "the manual shrinks the cluster" manual shrink
  check "two pods are deleted" kubectl wait --for delete pod/imprint-{4,5} --timeout "${WAIT_SECONDS}s"
  check "three members hold replicas" members 3
  check "the first three pods were not replaced" prints "$first" pods .metadata.uid
  check "five volumes remain" prints 'Bound Bound Bound Bound Bound' kubectl get pvc -l app.kubernetes.io/component=node -o 'jsonpath={..phase}'
  check "it grows again, on the volumes of removed nodes" manual grow
  check "five members hold replicas" members 5
  check "the removed node's directory is kept" kubectl exec imprint-4 -- sh -c 'ls /data/removed-*/formation'
  check "the audit runs" audit_advances
  kill "$audit"
  wait "$audit" || true
  check "the audit finds nothing" imprint audit verify --ledger "$work/ledger"
  check "a Kafka client reads everything" has_orders

  check "the backup job makes a backup that verifies" back_up
  check "a node serves a renewed certificate" renew
}

ipv6() {
  use_namespace secure
  check "the secrets are created" make_secrets
  check "the chart is installed with only IPv6" install_secure --set schemaRegistry=true
  check "the pods have no other address" only_ipv6
  IMPRINT_PASSWORD=$(password imprint-admin)
  export IMPRINT_USER=admin IMPRINT_PASSWORD
  check "the chart's topic is seen through the node ports" has_topic orders 6
  check "a Kafka client produces through them" kafka -P -t orders -l <(seq 1000)
  KAFKA=imprint.secure.svc.cluster.local:9092 check "one reads through the Service" has_orders
  check "the monitoring user scrapes a node" prints 'imprint_ready 1' scrape
  check "the registry answers" prints '[]' get admin "$IMPRINT_PASSWORD" 8081/subjects

  check "the nodes move behind a gateway" upgrade --wait -f <(blocks docs/kubernetes.md gateway) --set external.grpcPort=0
  check "the gateway starts" start_gateway
  KAFKA=kafka-1.example.com:443
  check "Kafka's metadata has its names and one port" prints 'broker 2 at kafka-2.example.com:443' kafka -L
  check "a Kafka client reads everything through it" has_orders
}

only_ipv6() { pods '.status.podIPs[*].ip' | grep -vF .; }

# The manual's lines for node 1, repeated for the others.
start_gateway() {
  local id
  {
    blocks docs/kubernetes.md haproxy
    for id in 2 3; do blocks docs/kubernetes.md haproxy | sed -En "s/(node|kafka-|imprint-)1/\1$id/gp"; done
  } | sed s/NAMESPACE/secure/ >"$work/haproxy.cfg"
  haproxy -D -n 100 -f "$work/haproxy.cfg"
}

# has_topic NAME PARTITIONS [REPLICATION]
has_topic() { kubectl exec imprint-3 -- imprint topic list | grep -E "^$1 +$2 +${3:-3}\b"; }

with_topics() { upgrade --set-json "topics=$1"; }

has_setting() { imprint topic list -o json | grep -F "\"$1\": \"$2\""; }

topics() {
  # shellcheck disable=SC2016 # Kubernetes must not expand it either
  local variable='$(IMPRINT_USER)'
  check "an upgrade grows and changes a topic" \
    with_topics '[{"name": "orders", "partitions": 10, "config": {"retention.ms": 2592000000}}, {"name": "events"}]'
  check "it has the partitions" has_topic orders 10
  check "it has the setting" has_setting retention_ms 2592000000
  check "it is still protected" has_setting protected true
  check "a shorter retention fails the upgrade" fails_with imprint-topics \
    with_topics '[{"name": "orders", "partitions": 2, "config": {"retention.ms": "30ms"}}, {"name": "events", "replicas": 1}, {"name": "later"}]'
  check "the job names the way on" prints 'imprint topic set-replication events 1' kubectl logs job/imprint-topics
  check "the retention stays" has_setting retention_ms 2592000000
  check "the other topic is created" has_topic later 1
  check "a bad value fails the upgrade" fails_with imprint-topics with_topics '[{"name": "later", "config": {"segment.ms": "'"$variable"'"}}]'
  check "it stays text" prints "$variable" kubectl logs job/imprint-topics
  check "the list drops a topic" with_topics '[{"name": "orders", "partitions": 10, "replicas": 3}]'
  check "that topic stays" has_topic later 1
  check "a Kafka client reads everything" has_orders
}

# The rest of the test runs on the recovered cluster.
lost_majority() {
  check "node 3 has every message" imprint cluster wait-ready
  check "two volumes are lost" lose_volumes
  check "node 3 says that it has the data" until_true "$WAIT_SECONDS" says_data_is_on_3
  check "the manual stops the nodes and inspects the volume" prints orders manual inspect
  NAMESPACE=secure check "the manual recovers the cluster" manual recover
  check "three members hold replicas" members 3
  check "the topic has three replicas again" has_topic orders 10
  check "a user reads everything" has_orders
}

lose_volumes() { kubectl delete pvc data-imprint-{1,2} --wait=false && kubectl delete pod imprint-{1,2} --grace-period 1; }

says_data_is_on_3() { kubectl logs imprint-3 | grep -F 'data is on node 3'; }

# The worker takes no pod meanwhile, so node 1 stays down.
one_node_down() {
  check "the worker is cordoned" kubectl cordon worker
  check "one node can be evicted" evict imprint-1
  check "its pod waits" until_true "$WAIT_SECONDS" prints 'Pending Running Running' pods .status.phase
  check "a second cannot" fails_with 'disruption budget' evict imprint-2
  check "it is deleted all the same" kubectl delete pod imprint-2 --wait=false
  check "it waits until it can stop" keeps_asking
  check "the audit runs" audit_advances
  check "the worker is uncordoned" kubectl uncordon worker
  check "node 2 restarts" until_true "$WAIT_SECONDS" none_terminating
  check "all nodes catch up" imprint cluster wait-ready --timeout "$WAIT_SECONDS"
}

# The stop hook's first `can-stop` gives up, and a second begins.
keeps_asking() {
  local asking=(pgrep -f '^imprint member can-stop 2') first
  until_true "$WAIT_SECONDS" "${asking[@]}" && first=$("${asking[@]}") &&
    until_true "$WAIT_SECONDS" test ! -e "/proc/$first" && until_true 60 "${asking[@]}"
}

use_namespace() {
  quietly kubectl create namespace "$1"
  quietly kubectl label namespace "$1" pod-security.kubernetes.io/enforce=restricted
  quietly kubectl config set-context --current --namespace "$1"
}

manual() {
  local commands
  commands=$(blocks docs/kubernetes.md "$1") || return 1
  timeout -k 5 $((3 * WAIT_SECONDS)) bash -euo pipefail -c "$commands" </dev/null
}

imprint() { timeout -k 5 "$WAIT_SECONDS" "$IMPRINT" "$@" </dev/null; }

upgrade() { helm upgrade imprint "$CHART" --reset-then-reuse-values "$@"; }

uninstall() { helm uninstall imprint && until_true "$WAIT_SECONDS" no_pods; }

# pods FIELD: its value for each node.
pods() { kubectl get pods -l app.kubernetes.io/component=node -o "jsonpath={.items[*]$1}"; }

no_pods() { [[ -z $(pods .metadata.name) ]]; }

none_terminating() { [[ -z $(pods .metadata.deletionTimestamp) ]]; }

bad_setting() {
  upgrade --set settings.log_format=xml &&
    until_true "$WAIT_SECONDS" prints log_format pods '.status.containerStatuses[0].lastState.terminated.message' &&
    prints 'true true false' pods '.status.containerStatuses[0].ready'
}

evict() {
  kubectl create --raw "/api/v1/namespaces/secure/pods/$1/eviction" -f - \
    <<<'{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'"$1"'"}}'
}

# issue SECRET NAMES: a certificate as cert-manager issues it, with no subject. Each Secret has its own CA.
issue() {
  local key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 30) directory=$work/$1
  mkdir -p "$directory"
  [[ -e $directory/ca.crt ]] || openssl req -x509 "${key[@]}" -subj "/CN=$1" -keyout "$directory/ca.key" -out "$directory/ca.crt" || return 1
  openssl req -x509 "${key[@]}" -subj / -CA "$directory/ca.crt" -CAkey "$directory/ca.key" -keyout "$directory/tls.key" -out "$directory/tls.crt" \
    -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth \
    -addext "subjectAltName=critical,DNS:*.imprint-nodes.secure.svc.cluster.local${2-}" &&
    kubectl create secret generic "$1" --from-file="$directory"/{tls.crt,tls.key,ca.crt} --dry-run=client -o yaml | kubectl apply -f -
}

issue_for_clients() { issue imprint-tls ",DNS:imprint.secure.svc.cluster.local,IP:$WORKER_IP$(printf ',DNS:kafka-%d.example.com' 1 2 3)"; }

make_secrets() {
  local user
  manual secrets && issue_for_clients && issue imprint-peer-tls || return 1
  for user in prometheus nightly; do
    kubectl create secret generic "$user" --from-literal "username=$user" --from-literal "password=secret of $user" || return 1
  done
}

install_secure() {
  kubectl create -f - <<END || return 1
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: backups}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
END
  export IMPRINT_CLIENT_CA=$work/imprint-tls/ca.crt
  export IMPRINT_SERVER=$WORKER:$((GRPC_PORT + 1)),$WORKER:$((GRPC_PORT + 2)),$WORKER:$((GRPC_PORT + 3))
  KAFKA=kafka-1.example.com:$((KAFKA_PORT + 1))
  helm install imprint "$CHART" --wait -f <(blocks docs/kubernetes.md secure) -f <(blocks docs/kubernetes.md topics) "$@" -f - <<END
image: {repository: $REPOSITORY, tag: $TAG}
resources: {requests: {cpu: 50m, memory: 256Mi}}
tls: {peerSecret: imprint-peer-tls}
external: {type: NodePort, kafkaPort: $KAFKA_PORT, grpcPort: $GRPC_PORT}
monitoring: {dashboard: true, userSecret: prometheus}
backup: {schedule: "@yearly", claim: backups, args: [--keep, 2], userSecret: nightly}
END
}

password() { kubectl get secret "$1" -o 'jsonpath={.data.password}' | base64 -d; }

as() { IMPRINT_USER=$1 IMPRINT_PASSWORD=$(password "$1") imprint "${@:2}"; }

kafka() {
  timeout "$WAIT_SECONDS" kcat -b "$KAFKA" -X security.protocol=SASL_SSL -X sasl.mechanism=SCRAM-SHA-256 \
    -X "ssl.ca.location=$IMPRINT_CLIENT_CA" -X sasl.username=billing -X "sasl.password=$(password billing)" "$@"
}

has_orders() { kafka -C -t orders -e -q | sort -n | cmp - <(seq 1000); }

# get USER PASSWORD PORT/PATH
get() { curl -fsS --cacert "$IMPRINT_CLIENT_CA" -u "$1:$2" "https://imprint.secure.svc.cluster.local:$3"; }

scrape() { get prometheus "$(password prometheus)" 7462/metrics; }

acknowledged() { grep -c '"appended"' "$work/ledger" || true; }

more_than() { (($(acknowledged) > $1)); }

audit_advances() {
  if ! until_true "$WAIT_SECONDS" test -s "$work/ledger" || ! until_true 60 more_than $(($(acknowledged) + 20)); then
    cat "$work/audit"
    return 1
  fi
}

members() {
  imprint cluster wait-ready && imprint member list | tee "$work/members" &&
    awk 'NR > 1 { print $1, $2, ($5 > 0) }' "$work/members" | diff - <(seq -f '%g active 1' "$1")
}

back_to_five() {
  upgrade --set replicas=5 && until_true "$WAIT_SECONDS" is_active 5 && imprint cluster rebalance --wait && members 5
}

is_active() { imprint member list | grep -E "^ *$1 +active +yes"; }

back_up() {
  local volume
  kubectl create job backup --from cronjob/imprint-backup && kubectl wait --for condition=Complete job/backup --timeout "${WAIT_SECONDS}s" &&
    volume=$(kubectl get pvc backups -o 'jsonpath={.spec.volumeName}') &&
    imprint restore "$(kubectl get pv "$volume" -o 'jsonpath={.spec.local.path}')/imprint" --verify
}

serves_new_certificate() {
  openssl s_client -connect "$WORKER_IP:$((GRPC_PORT + 1))" </dev/null | openssl x509 | cmp - "$work/imprint-tls/tls.crt"
}

# A change to the pod makes the kubelet refresh its volumes now, not within a minute.
renew() { issue_for_clients && kubectl annotate pod imprint-1 renewed=true && until_true "$WAIT_SECONDS" serves_new_certificate; }

finish() {
  if ((failed)); then
    kubectl get pods
    kubectl get events --field-selector type=Warning
    kubectl logs -l app.kubernetes.io/name=imprint --prefix --tail 15
  fi >&2 || true
  summarize
}

# on_new_cluster PART...
on_new_cluster() { (($# == 0)) || "$ROOT/cluster-tests/scripts/kubernetes-local.sh" "$IMAGE,$REPOSITORY:next" "$0" "$IMPRINT" "$@"; }

IMPRINT=$(realpath "${1:?usage: kubernetes-test.sh IMPRINT [PART...]}")
shift
if [[ ${ISOLATED-} ]]; then
  main "$@"
else
  (($#)) || set -- plaintext secure ipv6
  on_ipv4=() on_ipv6=()
  for part; do
    case $part in
      plaintext | secure) on_ipv4+=("$part") ;;
      ipv6) on_ipv6=(ipv6) ;;
      *) die "there is no part $part" ;;
    esac
  done
  { have kcat && have curl && have pgrep && have haproxy; } || install_packages kcat curl procps haproxy
  docker tag "$IMAGE" "$REPOSITORY:next"
  trap 'docker rmi "$REPOSITORY:next" >/dev/null' EXIT
  on_new_cluster "${on_ipv4[@]}"
  IPV6=1 on_new_cluster "${on_ipv6[@]}"
fi
