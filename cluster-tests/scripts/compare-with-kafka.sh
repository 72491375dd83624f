#!/usr/bin/env bash
# Measures three Imprint nodes beside three warm Apache Kafka brokers on loopback, and prints kload's figures with their ratios.
#
# usage: compare-with-kafka.sh IMPRINT [KLOAD_FLAG...] [WORKLOAD...]      -help lists the flags
#        KAFKA_DIR=DIR compare-with-kafka.sh stop-kafka
#
# AGAINST    kafka (the default), nats (for the workload jobs), none, or the path of another Imprint binary.
# KAFKA_DIR  Keeps the brokers, paused, in this directory. A later run resumes them, and has no warm-up unless -warm-up asks for one.
# PORT       The servers use ports PORT+10 to PORT+64; 31500 by default. Their data is under TMPDIR.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

port=${PORT:-31500}
work=$(mktemp -d)
kafka=$(realpath -m "${KAFKA_DIR:-$work}")
brokers=() keep=${KAFKA_DIR:+yes}
clean_up() {
  (($? == 0)) || tail -n 5 "$work"/*.log >&2 2>/dev/null || true
  jobs -pr | xargs -r kill -KILL || true
  if [[ $keep ]]; then kill -STOP "${brokers[@]}"; else kill -KILL "${brokers[@]}"; fi 2>/dev/null || true
  # A dying server can still create a file.
  until_true 30 rm -rf "$work"
}
trap clean_up EXIT

# address NODE PURPOSE
address() { echo "127.0.0.1:$((port + 10 * $1 + $2))"; }
commas() { local IFS=,; echo "$*"; }

# Takes the directory for this run, and finds the brokers that an earlier one left in it.
find_brokers() {
  local pid
  mkdir -p "$kafka"
  exec 9>"$kafka/lock"
  flock --nonblock 9 || die "another run uses $kafka"
  [[ -f $kafka/pids ]] || return 0
  while read -r pid; do
    if grep -qsF "$kafka/broker-" "/proc/$pid/cmdline"; then brokers+=("$pid"); fi
  done <"$kafka/pids"
}

remove_brokers() {
  kill -KILL "${brokers[@]}" 2>/dev/null || true
  brokers=()
  until_true 30 rm -rf "$kafka"/{brokers,pids,addresses,broker-[123].{properties,pem,log}}
}

# A topic's files are deleted promptly, so that this does not fall into a later round, and the idle cleaner looks for work often.
# A broker's session outlasts a pause.
start_broker() {
  local files=$kafka/broker-$1
  cat "$kafka/tls/node-$1".{key,crt} >"$files.pem"
  cat >"$files.properties" <<END
process.roles=broker,controller
node.id=$1
controller.quorum.voters=1@$(address 1 5),2@$(address 2 5),3@$(address 3 5)
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://$(address "$1" 4),CONTROLLER://$(address "$1" 5),SSL://$(address $(($1 + 3)) 4)
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL
ssl.keystore.type=PEM
ssl.keystore.location=$files.pem
log.dirs=$kafka/brokers/$1
min.insync.replicas=2
log.segment.delete.delay.ms=500
log.cleaner.backoff.ms=100
broker.session.timeout.ms=604800000
END
  quietly java -XX:TieredStopAtLevel=1 -cp "$jars/*" kafka.tools.StorageTool format -t aW1wcmludC1iZW5jaG1hcg -c "$files.properties"
  setsid java "@$ROOT/cluster-tests/apache-kafka/jvm-options" -cp "$jars/*" kafka.Kafka "$files.properties" >"$files.log" 2>&1 9>&- &
  brokers+=($!)
  disown
  echo $! >>"$kafka/pids"
}

use_kafka() {
  find_brokers
  if ((${#brokers[@]} == 3)); then
    say "resuming the brokers in $kafka"
    kill -CONT "${brokers[@]}"
    # The controllers' timeouts have expired, so they elect a leader.
    sleep 5
    flags+=(-warm-up 0)
  else
    remove_brokers
    jars=$("$ROOT/cluster-tests/scripts/kafka-jars.sh")
    echo "$(address 1 4),$(address 2 4),$(address 3 4) $(address 4 4),$(address 5 4),$(address 6 4)" >"$kafka/addresses"
    for n in 1 2 3; do start_broker "$n"; done
  fi
  flags+=(-kafka "$(<"$kafka/addresses") $(commas "${brokers[@]}") $kafka/brokers")
}

use_nats() {
  local version=v2.15.4
  local dir=$CACHE/nats-server-$version
  [[ -x $dir/nats-server ]] || GOBIN=$dir quietly go install "github.com/nats-io/nats-server/v2@$version"
  flags+=(-nats "$dir/nats-server")
}

if [[ ${1-} == stop-kafka ]]; then
  [[ $keep ]] || die "stop-kafka needs KAFKA_DIR"
  find_brokers
  remove_brokers
  exit
fi

[[ -f ${1-} && -x $1 ]] || die "the first argument must be a release build of imprint"
# A copy, since a build may replace the binary before a workload starts new nodes.
mkdir "$work/bin"
cp "$1" "$work/bin/imprint"
shift
mkdir -p "$kafka"
quietly "$work/bin/imprint" tls init "$kafka/tls" --node 1 --node 2 --node 3 --if-not-exists
flags=(-imprint "$work/bin/imprint" -tls "$kafka/tls" -dir "$work" -source "$ROOT/cluster-tests" -port "$port")
go build -C "$ROOT/cluster-tests/kload" -buildvcs=false -o "$work/bin/kload" .
case ${AGAINST:-kafka} in
  kafka) use_kafka ;;
  nats) use_nats ;;
  none) ;;
  *)
    [[ -f $AGAINST && -x $AGAINST ]] || die "AGAINST must be kafka, nats, none or an imprint binary, not $AGAINST"
    cp "$AGAINST" "$work/bin/baseline"
    flags+=(-baseline "$work/bin/baseline")
    ;;
esac
# Unlike a command in the foreground, wait lets a signal end this script at once.
"$work/bin/kload" "${flags[@]}" "$@" 9>&- &
wait $!
