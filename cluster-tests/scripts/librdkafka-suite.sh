#!/usr/bin/env bash
# Runs librdkafka's C test suite against new clusters of three nodes, and prints each test's result. See docs/librdkafka.md.
#
# usage: librdkafka-suite.sh [-p classic|consumer] [-j JOBS] [-o DIR] IMPRINT|kafka [NUMBER...]
#   -p  the group protocol; default: classic
#   -j  processes at a time for each cluster, one for each test number; default: 12
#   -o  for the logs; default: target/scripts/librdkafka
# `kafka` runs Apache Kafka instead. The default is every test that uses a cluster, except those of share groups.
# The nodes use ports PORT+10 to PORT+83.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

protocol=classic jobs=12 out=$WORK/librdkafka
while getopts p:j:o: option; do
  case $option in
    p) protocol=$OPTARG ;;
    j) jobs=$OPTARG ;;
    o) out=$OPTARG ;;
    *) exit 2 ;;
  esac
done
shift $((OPTIND - 1))
(($#)) || die "name Imprint's binary, or kafka"
[[ $protocol == classic || $protocol == consumer ]] || die "no protocol $protocol; there are: classic consumer"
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

# tests_of SCENARIO: the names of the chosen tests, from the runner's table.
tests_of() {
  sed -n '/^struct test tests\[\]/,/^ *{NULL}};/p' "$suite/tests/test.c" | tr -d '\n' | sed 's/_TEST(/\n/g' |
    awk -F , -v scenario="$1" -v numbers="^($numbers)" '
      !/^0/ || $1 !~ numbers || $1 ~ /share|mock/ || /TEST_F_(LOCAL|MANUAL|KNOWN_ISSUE[^_])/ { next }
      /noautocreate/ == (scenario == "noautocreate") { print $1 }'
}

# address NODE PURPOSE, addresses PURPOSE: 0 is gRPC, 1 between nodes, 2 HTTP and 3 Kafka.
address() { echo "127.0.0.1:$((port + 10 * $1 + $2))"; }
addresses() { echo "$(address 1 "$1"),$(address 2 "$1"),$(address 3 "$1")"; }

# serve_imprint NODE, serve_kafka NODE: both as the suite's own launcher configures Kafka.
serve_imprint() {
  exec "$server" serve --set "node_id=$1" --set "data_dir=$work/$scenario-$1" --set "seeds=$(addresses 1)" --set "rack=RACK$1" \
    --set "listen.client=$(address "$1" 0)" --set "listen.peer=$(address "$1" 1)" --set "listen.http=$(address "$1" 2)" \
    --set "kafka.listeners=$(address "$1" 3)" --set "kafka.auto_create_topics=$auto_create" --set kafka.default_partitions=4 \
    --set kafka.initial_rebalance_delay=3s
}

serve_kafka() {
  local file=$work/$scenario-$1.properties
  cat >"$file" <<EOF
node.id=$1
process.roles=broker,controller
log.dirs=$work/$scenario-$1
listeners=PLAINTEXT://$(address "$1" 3),PEER://$(address "$1" 0),CONTROLLER://$(address "$1" 1)
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,PEER:PLAINTEXT,CONTROLLER:PLAINTEXT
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
early.start.listeners=CONTROLLER,PEER
log.cleaner.dedupe.buffer.size=8388608
EOF
  "${java[@]}" kafka.tools.StorageTool format -t aW1wcmludC1iZW5jaG1hcg -c "$file"
  exec "${java[@]}" kafka.Kafka "$file"
}

# run_scenario SCENARIO PORT: prints a line for each test.
run_scenario() {
  scenario=$1 port=$2 auto_create=true nodes=()
  local names name node log result
  names=$(tests_of "$scenario")
  [[ -n $names ]] || return 0
  [[ $scenario == default ]] || auto_create=false
  trap 'kill -KILL "${nodes[@]}"; wait 2>/dev/null' EXIT
  for node in 1 2 3; do
    if [[ $server == kafka ]]; then serve_kafka "$node"; else serve_imprint "$node"; fi >"$out/$scenario-node-$node.log" 2>&1 &
    nodes+=($!)
  done
  if [[ $server == kafka ]]; then
    for node in 1 2 3; do
      until_true 300 ../bin/kafka-topics.sh --bootstrap-server "$(address "$node" 3)" --list || die "Kafka did not start"
    done
  else
    "$server" --server "$(addresses 0)" cluster wait-ready >/dev/null
  fi

  BROKERS=$(addresses 3)
  printf 'bootstrap.servers=%s\ntest.timeout.multiplier=2\n' "$BROKERS" >"$scenario.conf"
  export BROKERS KAFKA_PATH=$work RDKAFKA_TEST_CONF=$scenario.conf TEST_KAFKA_VERSION=4.0.0 TEST_CONSUMER_GROUP_PROTOCOL=$protocol
  # The longest tests have high numbers, so those start first. The logs decide, since a runner may crash.
  # `nice` keeps busy clients from starving the nodes.
  # shellcheck disable=SC2016
  cut -c 1-4 <<<"$names" | sort -ru | xargs -P "$jobs" -I {} \
    bash -c 'TESTS={} nice timeout 1500 "$0" -L -p1 -s "$1" >"$2/$1-{}.log" 2>&1 || true' "$suite/build/tests/test-runner" "$scenario" "$out" 2>/dev/null
  for name in $names; do
    log=$out/$scenario-${name:0:4}.log
    result=$(grep -m 1 -aoP "(Test $name | $name +\| +)\K(PASSED|FAILED|SKIPPED)" "$log") || result=FAILED
    echo "$name $result"
  done
}

run_scenario default "${PORT:-31400}" >default.results &
first=$!
run_scenario noautocreate $((${PORT:-31400} + 50)) >noautocreate.results &
wait $!
wait "$first"
sort ./*.results | tee "$out/results"
cut -d ' ' -f 2 "$out/results" | sort | uniq -c
[[ -s $out/results ]] && ! grep -q FAILED "$out/results"
