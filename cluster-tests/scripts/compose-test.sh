#!/usr/bin/env bash
# Drives the three-node cluster of docker-compose.yml through the failures that containers make easy, and checks after each one
# that every node gives back exactly what was produced: from the machine through the mapped ports and from inside the network.
#
# What one file per step and one topic of one partition buy: the expected content is the files one after the other, so a lost,
# doubled, reordered or damaged message anywhere changes a checksum. Every `produce` has to succeed, and it is run once. The
# failure always comes before it, never in its midst, so that a batch which is sent again cannot have been stored already.
#
# usage: compose-test.sh [IMPRINT]     the image imprint:dev must be there; IMPRINT is the machine's own binary for the client side
# Prints a line with its time per check, and at the end "N passed, N failed". Exits 1 on the first failure, after printing what
# the nodes logged. Its project has its own name, so the containers and volumes of a cluster that you use are left alone; the
# ports are the same, though, so that cluster has to be stopped. Prometheus runs on a local image unless PULL_IMAGES is set.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/checks.sh"

export COMPOSE_PROJECT_NAME=imprint-test
IMPRINT=$(realpath -m "${1:-$TARGET/release/imprint}")
[[ ${PULL_IMAGES-} ]] || export PROMETHEUS_IMAGE=imprint-prometheus:local
NODES=(1 2 3)
TOPIC=compose-test
LINES_PER_FILE=20000
# Generous: the bounds are there to end a stuck run on a loaded machine. The times that matter are printed.
READY_SECONDS=90
COMMAND_SECONDS=60

produced=0

main() {
  cd "$ROOT"
  trap finish EXIT
  trap 'exit 130' INT TERM
  [[ -x $IMPRINT ]] || die "no binary at $IMPRINT"
  docker image inspect "$IMAGE" >/dev/null 2>&1 || die "no image $IMAGE; '.ci/run release' builds it"
  have kcat || install_packages kcat
  [[ ${PULL_IMAGES-} ]] || quietly cluster-tests/scripts/docker-local.sh prometheus
  work=$(mktemp -d)
  : >"$work/expected"
  compose --profile grow --profile observe down -v --remove-orphans >/dev/null 2>&1

  check "docker-compose 1.29 starts the cluster" legacy_compose up -d --build
  check "three nodes are healthy" all_healthy
  check "docker-compose 1.29 starts Prometheus" legacy_compose --profile observe up -d prometheus
  check "Prometheus scrapes three nodes" until_true "$READY_SECONDS" all_scraped
  check "docker-compose 1.29 removes it" legacy_compose --profile observe down -v

  check "the README's first commands deliver a message" quick_start
  check "a text file comes out of each container unchanged" text_file
  check "another container reaches the cluster" docker run --rm --network "$(network)" "$IMAGE" --server imprint-1:7460 topic list
  check "a Kafka client on the machine reads the text file" kafka_reads_text
  check "each node answers on its http port" each_node http_ready
  check "each node serves the schema registry" each_node registry_ready
  check "a topic is created" run_on 1 topic create "$TOPIC" -p 1 -r 3
  check "produce with all nodes up" produce_without 0
  compare

  for n in "${NODES[@]}"; do
    check "node $n is killed" docker kill --signal KILL "$(container "$n")"
    check "produce without node $n" produce_without "$n"
    check "the other nodes pass their health check" healthy_without "$n"
    check "node $n is started again" docker start "$(container "$n")"
    check "three nodes are healthy" all_healthy
    compare
  done

  check "node 1 is paused" docker pause "$(container 1)"
  check "produce without node 1" produce_without 1
  check "node 1 goes on" docker unpause "$(container 1)"
  check "three nodes are healthy" all_healthy
  compare

  check "node 2 is cut off" cut_off 2
  check "produce without node 2" produce_without 2
  check "node 2 is connected again" reconnect 2
  check "three nodes are healthy" all_healthy
  compare

  for n in "${NODES[@]}"; do
    check "node $n stops cleanly" stops_cleanly "$n"
    check "produce without node $n" produce_without "$n"
    check "node $n is started again" docker start "$(container "$n")"
    check "three nodes are healthy" all_healthy
  done
  compare

  check "all nodes are killed at once" docker kill --signal KILL "$(container 1)" "$(container 2)" "$(container 3)"
  check "all nodes are started again" docker start "$(container 1)" "$(container 2)" "$(container 3)"
  check "three nodes are healthy" all_healthy
  compare
  check "replicas hold the same bytes" run_on 1 verify "$TOPIC"
  check "produce after all that" produce_without 0
  compare

  check "the manual's restart works" manual restart
  check "the manual grows the cluster to five nodes" manual grow
  check "each of five nodes holds 6 replicas" spread 5 6
  check "the manual shrinks it again" manual shrink
  check "each of three nodes holds 10 replicas" spread 3 10
  compare

  secure_override
}

# The steps of docs/security.md, on the volumes that the plaintext cluster has filled.
secure_override() {
  check "the plaintext cluster stops" compose down
  export COMPOSE_FILE=${COMPOSE_FILE:-docker-compose.yml}:docs/compose.secure.yml
  check "the secure override starts" compose up -d --wait
  check "the certificates are copied out" compose cp imprint-1:/tls "$work/tls"
  check "plaintext is refused" refused 'the other side requires TLS'
  check "an anonymous client is refused" refused UNAUTHENTICATED --tls-ca "$work/tls/ca.crt"
  export IMPRINT_CLIENT_CA=$work/tls/ca.crt IMPRINT_CLIENT_CERT=$work/tls/admin.crt IMPRINT_CLIENT_KEY=$work/tls/admin.key
  check "starting it again keeps the CA" same_ca_after_up
  check "produce as the administrator" produce_without 0
  compare
  check "Prometheus starts with a user of its own" compose --profile observe up -d --wait prometheus
  check "Prometheus scrapes three nodes" until_true "$READY_SECONDS" all_scraped
}

all_scraped() {
  compose --profile observe exec -T prometheus promtool query instant http://127.0.0.1:9090 'sum(imprint_ready)' | grep '=> 3 '
}

same_ca_after_up() { compose up -d --wait && compose exec -T imprint-1 cat /tls/ca.crt | cmp - "$work/tls/ca.crt"; }

# refused CAUSE FLAG...
refused() {
  ! run_on 1 topic list "${@:2}" 2>"$work/got" && cat "$work/got" && grep -q "$1" "$work/got"
}

compose() { docker compose "$@" </dev/null; }

# Debian's and Ubuntu's package, with the classic builder.
legacy_compose() {
  [[ $(/usr/bin/docker-compose version --short) == 1.29.* ]] || { echo "/usr/bin/docker-compose is not 1.29"; return 1; }
  DOCKER_BUILDKIT=0 /usr/bin/docker-compose "$@" </dev/null
}

manual() {
  local commands
  commands=$(blocks docs/operations.md "$1") || return 1
  timeout -k 5 $((2 * READY_SECONDS)) bash -euxo pipefail -c "$commands" </dev/null
}

# spread NODES REPLICAS: each node has so many replicas of the manual's topic, and the last one serves all its messages.
spread() {
  local n held
  run_on "$1" topic describe growth -o json >"$work/got" || return 1
  for n in $(seq "$1"); do
    held=$(grep -cE "\"node_id\": $n,?$" "$work/got")
    [[ $held == "$2" ]] || { echo "node $n holds $held replicas"; return 1; }
  done
  run_on "$1" consume growth --exit-at-end | sort -n | cmp - <(seq 1000)
}

quick_start() {
  bash -euo pipefail -c "$(blocks README.md quickstart)" </dev/null >"$work/got" || return 1
  tail -n 1 "$work/got" | grep -x hello
}

text_file() {
  local n
  compose exec imprint-1 imprint topic create text || return 1
  docker compose exec -T imprint-1 imprint produce text <LICENSE || return 1
  for n in "${NODES[@]}"; do
    compose exec -T "imprint-$n" imprint consume text --at "$n" --exit-at-end | cmp - LICENSE || return 1
  done
}

kafka_reads_text() {
  local n
  for n in "${NODES[@]}"; do
    timeout "$COMMAND_SECONDS" kcat -b "127.0.0.1:$((19091 + n))" -C -t text -e -q | cmp - LICENSE || return 1
  done
}

# Runs each container's own health command, since the engine's verdict lags by several intervals.
healthy_without() {
  local n command
  for n in "${NODES[@]}"; do
    [[ $n == "$1" ]] && continue
    read -ra command < <(docker inspect -f '{{join .Config.Healthcheck.Test " "}}' "$(container "$n")")
    docker exec "$(container "$n")" "${command[@]:1}" || return 1
  done
}

finish() {
  local code=$?
  trap - EXIT INT TERM
  if ((code != 0)) && [[ -n $work ]]; then
    say "--- containers"
    compose ps >&2 || true
    say "--- logs"
    compose --profile grow --profile observe logs --no-color --tail 80 >&2 || true
  fi
  if [[ -n $work ]]; then
    # A paused container can't be stopped.
    docker unpause "$(container 1)" >/dev/null 2>&1 || true
    compose --profile grow --profile observe down -v --remove-orphans >/dev/null 2>&1 || { say "could not remove the containers"; code=1; }
    rm -rf "$work"
  fi
  printf '%d passed, %d failed\n' "$passed" "$failed"
  exit "$code"
}

# docker-compose 1.29 writes imprint-test_imprint-1_1, version 2 imprint-test-imprint-1-1: so ask for the labels both of them set.
container() {
  docker ps -aq --no-trunc --filter "label=com.docker.compose.project=$COMPOSE_PROJECT_NAME" \
    --filter "label=com.docker.compose.service=imprint-$1"
}

address() { echo "localhost:$((7450 + 10 * $1))"; }

addresses_without() {
  local n list=()
  for n in "${NODES[@]}"; do [[ $n == "$1" ]] || list+=("$(address "$n")"); done
  (IFS=,; echo "${list[*]}")
}

run() { timeout -k 5 "$COMMAND_SECONDS" "$IMPRINT" "$@" </dev/null; }

run_on() {
  local n=$1
  shift
  run --server "$(address "$n")" "$@"
}

each_node() {
  local n
  for n in "${NODES[@]}"; do "$1" "$n" || return 1; done
}

healthy() { [[ $(docker inspect -f '{{.State.Health.Status}}' "$(container "$1")") == healthy ]]; }

# A node that was just started keeps no "healthy" from before: the engine begins again at "starting".
all_healthy() { until_true "$READY_SECONDS" each_node healthy; }

http_ready() { answers "$1" $((7452 + 10 * $1)) /readyz localhost; }

# The name is the one that another container would use.
registry_ready() { answers "$1" $((8080 + $1)) /subjects "imprint-$1:8081"; }

# answers NODE PORT PATH HOST
answers() {
  local status
  exec 3<>"/dev/tcp/localhost/$2" || return 1
  printf 'GET %s HTTP/1.0\r\nHost: %s\r\n\r\n' "$3" "$4" >&3
  read -r status <&3
  exec 3<&- 3>&-
  echo "node $1: $status"
  [[ $status == *' 200 '* ]]
}

# Another file for the topic, through the nodes other than $1 (0: through all).
produce_without() {
  local file=$work/part
  produced=$((produced + 1))
  awk -v part="$produced" -v lines="$LINES_PER_FILE" \
    'BEGIN { for (i = 0; i < lines; i++) printf "part %d line %d %.0f\n", part, i, i * 2654435761 }' >"$file"
  run --server "$(addresses_without "$1")" produce "$TOPIC" --file "$file" || return 1
  cat "$file" >>"$work/expected"
}

checksum() { sha256sum | cut -d ' ' -f 1; }

consume_outside() { run_on "$1" consume "$TOPIC" --at "$1" --from start --exit-at-end --timeout 30s >"$work/got"; }

consume_inside() {
  timeout -k 5 "$COMMAND_SECONDS" docker exec "$(container $(($1 % 3 + 1)))" imprint --server "imprint-$1:7460" \
    consume "$TOPIC" --at "$1" --from start --exit-at-end --timeout 30s >"$work/got"
}

# One try: `--exit-at-end` ends where everything acknowledged was read, so a node that is catching up has to be waited for by the
# command, and must not pass for one that holds less.
same() {
  "$1" "$2" || return 1
  [[ $(checksum <"$work/got") == $(checksum <"$work/expected") ]] && return
  echo "node $2 serves $(wc -l <"$work/got") lines, expected $(wc -l <"$work/expected")"
  cmp "$work/got" "$work/expected"
  return 1
}

compare() {
  local n
  for n in "${NODES[@]}"; do
    check "node $n serves what was produced, from the machine" same consume_outside "$n"
    check "node $n serves what was produced, inside the network" same consume_inside "$n"
  done
}

network() { docker inspect -f '{{range $name, $_ := .NetworkSettings.Networks}}{{$name}}{{end}}' "$(container 1)"; }

cut_off() { docker network disconnect "$(network)" "$(container "$1")"; }

reconnect() { docker network connect --alias "imprint-$1" "$(network)" "$(container "$1")"; }

stops_cleanly() {
  docker stop --time 30 "$(container "$1")" >/dev/null || return 1
  local code
  code=$(docker inspect -f '{{.State.ExitCode}}' "$(container "$1")")
  echo "exit code $code"
  [[ $code == 0 ]]
}

main
