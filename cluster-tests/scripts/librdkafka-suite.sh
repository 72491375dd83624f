#!/usr/bin/env bash
# Runs tests of librdkafka's C suite against a new three-node cluster, each in a process of its own. See docs/kafka.md.
#
# usage: librdkafka-suite.sh IMPRINT TEST_RUNNER OUTPUT_DIR TEST...
# SCENARIO is the suite's "default" or "noautocreate". JOBS tests run at a time. The nodes use ports PORT+10 to PORT+33.
set -euo pipefail

imprint=$(realpath "$1") runner=$(realpath "$2") out=$(realpath -m "$3")
shift 3
jars=$("$(dirname "${BASH_SOURCE[0]}")/kafka-jars.sh")
scenario=${SCENARIO:-default}
work=$(mktemp -d)
nodes=()
trap 'kill -KILL "${nodes[@]}"; wait 2>/dev/null; rm -rf "$work"' EXIT
mkdir -p "$out" "$work/bin"
cd "$work"

# address NODE PURPOSE
address() { echo "127.0.0.1:$((${PORT:-31400} + 10 * $1 + $2))"; }
addresses() { echo "$(address 1 "$1"),$(address 2 "$1"),$(address 3 "$1")"; }

auto_create=true
[[ $scenario == default ]] || auto_create=false
for n in 1 2 3; do
  "$imprint" serve --set "node_id=$n" --set "data_dir=$work/$n" --set "seeds=$(addresses 1)" --set "rack=RACK$n" \
    --set "listen.client=$(address "$n" 0)" --set "listen.peer=$(address "$n" 1)" --set "listen.http=$(address "$n" 2)" \
    --set "kafka.listeners=$(address "$n" 3)" --set "kafka.auto_create_topics=$auto_create" --set kafka.default_partitions=4 \
    --set kafka.initial_rebalance_delay=3s 2>"$out/node-$n.log" &
  nodes+=($!)
done
"$imprint" --server "$(addresses 0)" cluster wait-ready

# Some tests call Kafka's tools.
for tool in topics:TopicCommand acls:AclCommand; do
  printf '#!/bin/sh\nexec java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp "%s/*" org.apache.kafka.tools.%s "$@"\n' \
    "$jars" "${tool#*:}" >"bin/kafka-${tool%:*}.sh"
done
chmod +x bin/*
BROKERS=$(addresses 3)
printf 'bootstrap.servers=%s\ntest.timeout.multiplier=3\n' "$BROKERS" >test.conf

run() {
  local result=passed
  TESTS=$1 timeout 1500 "$runner" -L -p1 -s "$scenario" >"$out/$1.log" 2>&1 || result=FAILED
  [[ $result == FAILED ]] || grep -q "Test $1.* PASSED" "$out/$1.log" || result=skipped
  echo "$1 $result ${SECONDS}s"
  [[ $result != FAILED ]]
}
export -f run
export TEST_KAFKA_VERSION=4.0.0 BROKERS KAFKA_PATH=$work runner out scenario
printf '%s\n' "$@" | xargs -P "${JOBS:-4}" -I {} bash -c 'run {}'
