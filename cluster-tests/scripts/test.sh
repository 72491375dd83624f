#!/usr/bin/env bash
# Runs every test that needs only Rust and a C compiler; the others are counted as skipped. Uses cargo-nextest if it is installed.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
cd "$ROOT"
use_pinned_toolchain

cargo nextest --version >/dev/null 2>&1 || exec cargo test --locked --workspace --no-fail-fast
cargo nextest run --locked --workspace
# nextest does not run doc tests.
cargo test --locked --workspace --doc
