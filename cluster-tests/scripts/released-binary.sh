#!/usr/bin/env bash
# Builds the last release from git history, unoptimised, unless it is cached. Prints the binary's path.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

binary=$CACHE/imprint-$RELEASED
if [[ ! -x $binary ]]; then
  use_pinned_toolchain
  export_released "$binary.src"
  (cd "$binary.src" && CARGO_INCREMENTAL=0 cargo build --locked -p imprint-node --bin imprint --target-dir target \
    --config profile.dev.debug=false --config 'profile.dev.package."*".opt-level=0')
  mv "$binary.src/target/debug/imprint" "$binary"
  rm -r "$binary.src"
fi
echo "$binary"
