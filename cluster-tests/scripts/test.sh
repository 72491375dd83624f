#!/usr/bin/env bash
# Runs every test that needs only Rust and a C compiler; the others are counted as skipped. Uses cargo-nextest if it is installed.
#
# usage: test.sh [quick]      quick leaves out clusters of processes and the simulator, and does not optimise
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
(($# == 0)) || [[ $* == quick ]] || die "usage: $0 [quick]"
cd "$ROOT"
use_pinned_toolchain

flags=(--locked --workspace)
if (($#)); then flags+=(--exclude imprint-cluster-tests); else flags+=("${OPTIMISED[@]}"); fi
if ! cargo nextest --version >/dev/null 2>&1; then
  exec cargo test "${flags[@]}" --no-fail-fast
fi
cargo nextest run "${flags[@]}"
# nextest does not run doc tests.
cargo test "${flags[@]}" --doc
