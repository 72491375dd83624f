#!/usr/bin/env bash
# Runs librdkafka's C test suite, and prints each test's result. See docs/librdkafka.md.
#
# usage: librdkafka-suite.sh [-p classic|consumer|share] [-j JOBS] [-1] [-o DIR] IMPRINT|kafka [NUMBER...]
#   -p  the group protocol; default: classic. `share` selects the tests of share groups, and the others leave them out
#   -j  tests at a time, each with a new cluster of three nodes; default: 8
#   -1  the tests share one cluster, except those that need other settings
#   -o  for the logs; default: target/scripts/librdkafka
# `kafka` runs Apache Kafka instead. The default is every test that uses a cluster.
# Each job uses 12 ports, from PORT up.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

protocol=classic jobs=8 out=$WORK/librdkafka shared=
while getopts p:j:1o: option; do
  case $option in
    p) protocol=$OPTARG ;;
    j) jobs=$OPTARG ;;
    1) shared=true ;;
    o) out=$OPTARG ;;
    *) exit 2 ;;
  esac
done
shift $((OPTIND - 1))
(($#)) || die "name Imprint's binary, or kafka"
[[ $protocol =~ ^(classic|consumer|share)$ ]] || die "no protocol $protocol; there are: classic consumer share"
server=$1
[[ $server == kafka ]] || server=$(realpath -e "$server")
shift
numbers=$(IFS='|' && echo "$*")

suite=$("$ROOT/cluster-tests/scripts/librdkafka-build.sh")
jars=$("$ROOT/cluster-tests/scripts/kafka-jars.sh")
java=(java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx512m -cp "$jars/*:$suite/build/java")
mkdir -p "$out"
out=$(realpath "$out")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# What the tests expect around them: Kafka's tools, the suite's Java programs and the schema of the statistics.
mkdir -p "$work"/{bin,tests/java}
ln -s "$suite/src" "$work/src"
cd "$work/tests"
launcher() { printf '#!/usr/bin/env bash\nexec %s %s "$@"\n' "${java[*]@Q}" "${2:-}" >"$1" && chmod +x "$1"; }
launcher ../bin/kafka-topics.sh org.apache.kafka.tools.TopicCommand
launcher ../bin/kafka-acls.sh org.apache.kafka.tools.AclCommand
launcher java/run-class.sh
echo 'java:' >Makefile

# The chosen tests in the runner's table, each as SCENARIO-NAME.
tests=$(sed -n '/^struct test tests\[\]/,/^ *{NULL}};/p' "$suite/tests/test.c" | tr -d '\n' | sed 's/_TEST(/\n/g' |
  awk -F , -v numbers="^($numbers)" -v protocol="$protocol" '
    !/^0/ || $1 !~ numbers || ($1 ~ /share/) != (protocol == "share") || $1 ~ /mock/ || /TEST_F_(LOCAL|MANUAL|KNOWN_ISSUE[^_])/ { next }
    { print (/noautocreate/ ? "noautocreate-" : "default-") $1 }')
[[ -n $tests ]] || die "no such test: $*"

# address NODE PURPOSE, addresses PURPOSE: 0 is gRPC, 1 between nodes, 2 HTTP and 3 Kafka.
address() { echo "127.0.0.1:$((${PORT:-31400} + 12 * ${slot:?} + 4 * ($1 - 1) + $2))"; }
addresses() { echo "$(address 1 "$1"),$(address 2 "$1"),$(address 3 "$1")"; }

# serve_imprint NODE, serve_kafka NODE: both as the suite's own launcher configures Kafka.
serve_imprint() {
  exec "$server" serve --set "node_id=$1" --set "data_dir=$work/$run/$1" --set "seeds=$(addresses 1)" --set "rack=RACK$1" \
    --set "listen.client=$(address "$1" 0)" --set "listen.peer=$(address "$1" 1)" --set "listen.http=$(address "$1" 2)" \
    --set "kafka.listeners=$(address "$1" 3)" --set "kafka.auto_create_topics=$auto_create" --set kafka.default_partitions=4 \
    --set kafka.initial_rebalance_delay=3s
}

serve_kafka() {
  local file=$work/$run/$1.properties
  local login='org.apache.kafka.common.security.plain.PlainLoginModule required username="node" password="node" user_node="node";'
  cat >"$file" <<EOF
node.id=$1
process.roles=broker,controller
log.dirs=$work/$run/$1
listeners=PLAINTEXT://$(address "$1" 3),PEER://$(address "$1" 0),CONTROLLER://$(address "$1" 1)
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,PEER:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT
inter.broker.listener.name=PEER
controller.listener.names=CONTROLLER
controller.quorum.voters=1@$(address 1 1),2@$(address 2 1),3@$(address 3 1)
broker.rack=RACK$1
replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector
auto.create.topics.enable=$auto_create
num.partitions=4
default.replication.factor=3
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
allow.everyone.if.no.acl.found=true
super.users=User:node
sasl.enabled.mechanisms=PLAIN
sasl.mechanism.controller.protocol=PLAIN
sasl.mechanism.inter.broker.protocol=PLAIN
listener.name.controller.plain.sasl.jaas.config=$login
listener.name.peer.plain.sasl.jaas.config=$login
log.cleaner.dedupe.buffer.size=8388608
group.share.min.record.lock.duration.ms=1000
EOF
  java/run-class.sh kafka.tools.StorageTool format -t aW1wcmludC1iZW5jaG1hcg -c "$file"
  exec java/run-class.sh kafka.Kafka "$file"
}

# start_cluster SCENARIO-NAME: runs in a process of its own, which has a `slot`. The nodes end with it.
start_cluster() {
  run=$1 auto_create=false nodes=()
  local node
  [[ $run == noautocreate-* ]] || auto_create=true
  trap 'kill -KILL "${nodes[@]}"; wait 2>/dev/null; rm -rf "${work:?}/$run"' EXIT
  mkdir "$work/$run"
  for node in 1 2 3; do
    if [[ $server == kafka ]]; then serve_kafka "$node"; else serve_imprint "$node"; fi >"$out/$run.node-$node" 2>&1 &
    nodes+=($!)
  done
  if [[ $server == kafka ]]; then
    for node in 1 2 3; do
      until_true 300 ../bin/kafka-topics.sh --bootstrap-server "$(address "$node" 3)" --list || die "Kafka did not start"
    done
  else
    "$server" --server "$(addresses 0)" cluster wait-ready
  fi
}

# run_test SCENARIO-NAME
run_test() {
  run=$1
  if [[ $shared && $run == default-* ]]; then slot=$jobs; else start_cluster "$run"; fi
  printf 'bootstrap.servers=%s\ntest.timeout.multiplier=2\n' "$(addresses 3)" >"$run.conf"
  local version=4.0.0
  [[ $protocol != share ]] || version=4.2.0 protocol=consumer
  BROKERS=$(addresses 3) KAFKA_PATH=$work RDKAFKA_TEST_CONF=$run.conf TEST_KAFKA_VERSION=$version TESTS=${run#*-} \
    TEST_CONSUMER_GROUP_PROTOCOL=$protocol timeout 1500 "$suite/build/tests/test-runner" -L -p1 -s "${run%-*}"
}

export -f address addresses serve_imprint serve_kafka start_cluster run_test until_true die say
export server suite work out protocol shared jobs
(
  [[ -z $shared ]] || slot=$jobs start_cluster default-shared
  # The longest tests have high numbers, so those start first. 0055 measures latency, so it starts last.
  # shellcheck disable=SC2016
  sort -r <<<"$tests" | awk '/-0055/ { last = $0; next } { print } END { if (last) print last }' |
    xargs -P "$jobs" --process-slot-var slot -I {} bash -c '(set -e; run_test {}) >"$out/{}.log" 2>&1 || true'
  [[ -z $shared || $server == kafka ]] || "$server" --server "$(slot=$jobs addresses 0)" cluster health || true
)

# The logs decide, since a runner may crash.
for test in $tests; do
  name=${test#*-}
  result=$(grep -m 1 -aoP "(Test $name | $name +\| +)\K(PASSED|FAILED|SKIPPED)" "$out/$test.log") || result=FAILED
  echo "$name $result"
done | tee "$out/results"
cut -d ' ' -f 2 "$out/results" | sort | uniq -c
! grep -q FAILED "$out/results"
