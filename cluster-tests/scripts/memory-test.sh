#!/usr/bin/env bash
# Runs the benchmark's W3 and slow readers of both protocols against the compose cluster, with each node limited to 512 MiB.
#
# usage: memory-test.sh IMPRINT     the image imprint:dev must be there; IMPRINT is the machine's own binary for the client side
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

export COMPOSE_PROJECT_NAME=imprint-memory-test IMPRINT_SERVER=localhost:7460
IMPRINT=$(realpath "$1")
LOAD_SECONDS=${LOAD_SECONDS:-30}
READERS_PER_NODE=15
NODES=(1 2 3)

# A reader that takes 100 KB a second. It ends with the load, and is a failure only if it got nothing.
slowly() {
  local end=$((SECONDS + LOAD_SECONDS))
  { timeout -k 1 "$LOAD_SECONDS" "$@" 2>/dev/null || true; } | {
    [[ $(head -c 100000 | wc -c) == 100000 ]] || die "no messages from: $*"
    while ((SECONDS < end)); do sleep 1 && head -c 100000 >/dev/null; done
  }
}

w3() { "$IMPRINT" bench produce --topic load --batch 1000 --in-flight 5 --warm-up 0 --seconds "$1" --timeout 60s; }

cd "$ROOT"
have kcat || install_packages kcat
limits=$(mktemp)
export COMPOSE_FILE=docker-compose.yml:$limits
trap 'docker compose down -v >/dev/null 2>&1; rm "$limits"' EXIT
{
  echo services:
  printf '  imprint-%s: {mem_limit: 512m, memswap_limit: 512m, restart: "no"}\n' "${NODES[@]}"
} >"$limits"
quietly docker compose up -d --wait --no-build
docker compose exec -T imprint-1 imprint serve --print-config </dev/null | grep '^# memory_bytes = "512MiB"'

"$IMPRINT" topic create load -r 3 --set retention_bytes=1GiB
w3 3
readers=()
for node in "${NODES[@]}"; do
  for _ in $(seq "$READERS_PER_NODE"); do
    slowly "$IMPRINT" consume load --at "$node" --from start --on-trimmed start &
    readers+=($!)
  done
  for _ in 1 2 3 4 5; do
    slowly kcat -C -q -b "127.0.0.1:$((19091 + node))" -t load -o beginning &
    readers+=($!)
  done
done
w3 "$LOAD_SECONDS"
for reader in "${readers[@]}"; do wait "$reader"; done

for node in "${NODES[@]}"; do
  docker compose exec -T "imprint-$node" grep VmHWM /proc/1/status </dev/null || die "node $node did not survive"
done
"$IMPRINT" verify load
