#!/usr/bin/env bash
# Compares the public Rust items of the published crates with the lists in cluster-tests/public-api, and fails on a warning of rustdoc.
#
# usage: public-api.sh [--update]      --update rewrites the lists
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

same=true
for crate in proto raft client node; do
  files=("$TARGET/doc/imprint_$crate.json")
  [[ $crate != node ]] || files+=("$TARGET"/doc/imprint_node_{state,core,server}.json)
  "$out/debug/list-public-api" "$lists/$crate.txt" "${files[@]}" >"$out/$crate.txt"
  (($# == 0)) || cp "$out/$crate.txt" "$lists"
  diff -U0 "$lists/$crate.txt" "$out/$crate.txt" || same=false
done
$same || die "the public items changed. A released item must stay; if the change is intended, run $0 --update"
! grep -q '^warning' "$out/doc.log" || die "cargo doc has warnings"
