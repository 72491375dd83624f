#!/usr/bin/env bash
# Starts three Imprint nodes and three Apache Kafka brokers on loopback, warms both and prints kload's figures with their ratios.
#
# usage: compare-with-kafka.sh IMPRINT [KLOAD_FLAG...] [WORKLOAD...]      default: small large json-zstd; -help lists the flags
# The warm-up repeats the last workload. The servers use ports PORT+10 to PORT+35, and keep their data under TMPDIR.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

[[ -x ${1-} ]] || die "the first argument must be a release build of imprint"
imprint=$(realpath "$1")
shift
jars=$("$ROOT/cluster-tests/scripts/kafka-jars.sh")
work=$(mktemp -d)
nodes=() brokers=()
clean_up() {
  (($? == 0)) || tail -n 5 "$work"/*.log >&2 || true
  kill -KILL "${nodes[@]}" "${brokers[@]}" 2>/dev/null || true
  wait 2>/dev/null
  rm -rf "$work"
}
trap clean_up EXIT
go build -C "$ROOT/cluster-tests/kload" -buildvcs=false -o "$work/kload" .
cd "$work"

# address NODE PURPOSE
address() { echo "127.0.0.1:$((${PORT:-31500} + 10 * $1 + $2))"; }
addresses() { echo "$(address 1 "$1"),$(address 2 "$1"),$(address 3 "$1")"; }
commas() { local IFS=,; echo "$*"; }

start_node() {
  "$imprint" serve --set "node_id=$1" --set "data_dir=$work/imprint/$1" --set "seeds=$(addresses 1)" \
    --set "listen.client=$(address "$1" 0)" --set "listen.peer=$(address "$1" 1)" --set "listen.http=$(address "$1" 2)" \
    --set "kafka.listeners=$(address "$1" 3)" 2>"imprint-$1.log" &
  nodes+=($!)
}

# A topic's files are deleted promptly, so that this does not fall into a later round, and the idle cleaner looks for work often.
# The JVM options are those of Kafka's start script.
start_broker() {
  cat >"$1.properties" <<END
process.roles=broker,controller
node.id=$1
controller.quorum.voters=1@$(address 1 5),2@$(address 2 5),3@$(address 3 5)
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://$(address "$1" 4),CONTROLLER://$(address "$1" 5)
log.dirs=$work/kafka/$1
min.insync.replicas=2
log.segment.delete.delay.ms=500
log.cleaner.backoff.ms=100
END
  quietly java -XX:TieredStopAtLevel=1 -cp "$jars/*" kafka.tools.StorageTool format -t aW1wcmludC1iZW5jaG1hcg -c "$1.properties"
  java -Xms1G -Xmx1G -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 -XX:+ExplicitGCInvokesConcurrent \
    -cp "$jars/*" kafka.Kafka "$1.properties" >"kafka-$1.log" 2>&1 &
  brokers+=($!)
}

for n in 1 2 3; do
  start_node "$n"
  start_broker "$n"
done
IMPRINT_SERVER=$(addresses 0)
export IMPRINT_SERVER
"$imprint" cluster wait-ready >&2
./kload -imprint "$imprint" -cluster "Imprint $(addresses 3) $(commas "${nodes[@]}") $work/imprint" \
  -cluster "Kafka $(addresses 4) $(commas "${brokers[@]}") $work/kafka" "$@"
