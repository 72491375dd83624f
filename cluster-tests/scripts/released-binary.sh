#!/usr/bin/env bash
# Builds a release from git history, unless it is cached. Prints the binary's path.
#
# usage: [RELEASE=COMMIT] released-binary.sh [--release]      by default the last release, unoptimised
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

release=${RELEASE:-${RELEASES[0]}}
case ${1-} in
  '')
    binary=$CACHE/imprint-$release profile=debug
    flags=(--config profile.dev.debug=false --config 'profile.dev.package."*".opt-level=0')
    ;;
  --release) binary=$CACHE/imprint-$release-release profile=release flags=(--release --config profile.release.debug=false) ;;
  *) die "unknown argument $1; the only one is --release" ;;
esac
if [[ ! -x $binary ]]; then
  use_pinned_toolchain
  export_released "$binary.src" "$release"
  (cd "$binary.src" && CARGO_INCREMENTAL=0 cargo build --locked -p imprint-node --bin imprint --target-dir target "${flags[@]}")
  mv "$binary.src/target/$profile/imprint" "$binary"
  rm -r "$binary.src"
fi
echo "$binary"
