#!/usr/bin/env bash
# How often each node copies a batch's bytes in its own memory on the way from the client's socket to the disks: three nodes count
# their copies (copies.c) while one large batch after the other is sent. x86-64 only; needs a C compiler and python3.
#
# usage: cluster-tests/scripts/copies.sh [IMPRINT]      default: target/release/imprint
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.." || exit 1
BIN=${1:-target/release/imprint}
BYTES=3500000
ROUNDS=4
# Above the sizes of tasks and small messages, below that of the pieces that a request comes in.
LEAST=4096
dir=$(mktemp -d)
pids=()
trap 'kill "${pids[@]}" 2>/dev/null || true; wait 2>/dev/null || true; rm -rf "$dir"' EXIT
cc -std=c23 -O1 -fno-builtin -shared -fPIC -o "$dir/copies.so" cluster-tests/scripts/copies.c

seeds=127.0.0.1:21001,127.0.0.1:21002,127.0.0.1:21003
for node in 1 2 3; do
  IMPRINT_NODE_ID=$node IMPRINT_DATA_DIR=$dir/node$node IMPRINT_SEEDS=$seeds \
    IMPRINT_LISTEN_CLIENT=127.0.0.1:2201$node IMPRINT_ADVERTISE_CLIENT=127.0.0.1:2201$node \
    IMPRINT_LISTEN_PEER=127.0.0.1:2100$node IMPRINT_ADVERTISE_PEER=127.0.0.1:2100$node \
    IMPRINT_LISTEN_HTTP=127.0.0.1:2301$node \
    LD_PRELOAD=$dir/copies.so COPIES_FILE=$dir/sum$node COPIES_LEAST=$LEAST \
    "$BIN" serve 2>"$dir/log$node" &
  pids+=($!)
done
export IMPRINT_SERVER=127.0.0.1:22011,127.0.0.1:22012,127.0.0.1:22013
"$BIN" cluster wait-ready >/dev/null
"$BIN" topic create copies --partitions 1 >/dev/null
head -c "$BYTES" /dev/urandom >"$dir/payload"

sums() {
  for node in 1 2 3; do
    python3 -c 'import sys; print(int.from_bytes(open(sys.argv[1], "rb").read(8), "little"), end=" ")' "$dir/sum$node"
  done
}
leader=$("$BIN" topic describe copies | awk '$1 == "PARTITION" && $2 == "LEADER" { getline; print $2 }')
for taker in 1 2 3; do
  "$BIN" --server "127.0.0.1:2201$taker" produce copies --delimiter '' <"$dir/payload" >/dev/null 2>&1
  sleep 1
  read -r a1 a2 a3 <<<"$(sums)"
  for ((round = 0; round < ROUNDS; round++)); do
    "$BIN" --server "127.0.0.1:2201$taker" produce copies --delimiter '' <"$dir/payload" >/dev/null 2>&1
  done
  sleep 1
  read -r b1 b2 b3 <<<"$(sums)"
  python3 - "$taker" "$leader" "$BYTES" "$ROUNDS" "$a1" "$a2" "$a3" "$b1" "$b2" "$b3" <<'PY'
import sys
taker, leader, size, rounds, *sums = map(int, sys.argv[1:])
times = [(sums[n + 3] - sums[n]) / size / rounds for n in range(3)]
roles = ", ".join(f"node {n + 1}{' (leader)' if n + 1 == leader else ''} {t:.2f}" for n, t in enumerate(times))
print(f"copies of each byte in memory; taken by node {taker}: {roles}")
PY
done
