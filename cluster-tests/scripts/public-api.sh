#!/usr/bin/env bash
# Compares the public Rust items of imprint-client with cluster-tests/public-api/client.txt, and fails on a warning of rustdoc.
#
# usage: public-api.sh [--update]      --update rewrites the list
set -euo pipefail
# shellcheck source=cluster-tests/scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
(($# == 0)) || [[ $* == --update ]] || die "usage: $0 [--update]"
cd "$ROOT"
use_pinned_toolchain
lists=cluster-tests/public-api
out=$WORK/public-api
mkdir -p "$out"

cargo build --quiet --locked --manifest-path "$lists/Cargo.toml" --target-dir "$out"
# Naming an example turns on the dev-dependencies' features, so that this shares clippy's dependencies.
RUSTDOC=$ROOT/$lists/rustdoc.sh cargo doc --color never --locked --workspace --no-deps --lib --bins --example produce 2>&1 | tee "$out/doc.log"

items() { "$out/debug/list-public-api" "$lists/client.txt" "$TARGET/doc/imprint_$1.json"; }
items client >"$out/client.txt"
# The types that the client re-exports from imprint-proto. `buf breaking` guards the generated ones.
types=$(sed -n 's/^pub use \([A-Z]\)/\1/p' "$out/client.txt" | paste -sd '|')
items proto | grep -E "pub [a-z ]*(batch|limits)::([a-z_]+::)*($types)\b|^impl.* for ($types)\b" >>"$out/client.txt"
(($# == 0)) || cp "$out/client.txt" "$lists"
diff -U0 {"$lists","$out"}/client.txt || die "the client's items changed. A released item must stay; if the change is intended, run $0 --update"
! grep -q '^warning' "$out/doc.log" || die "cargo doc has warnings"
