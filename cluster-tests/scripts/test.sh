#!/usr/bin/env bash
# Runs every test that needs only Rust and a C compiler; the others are counted as skipped. Uses cargo-nextest if it is installed.
#
# usage: test.sh [quick]      quick leaves out clusters of processes and the simulator, and the optimised build that they run
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
(($# == 0)) || [[ $* == quick ]] || die "usage: $0 [quick]"
cd "$ROOT"
use_pinned_toolchain

(($#)) || build_optimised
if ! cargo nextest --version >/dev/null 2>&1; then
  exec cargo test --locked --workspace --no-fail-fast ${1:+--exclude imprint-cluster-tests}
fi
cargo nextest run --locked --workspace ${1:+-E 'not package(imprint-cluster-tests)'}
# nextest does not run doc tests.
cargo test --locked --workspace --doc
