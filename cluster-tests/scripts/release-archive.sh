#!/usr/bin/env bash
# Packs the binary, the licence, the manual and the .proto files into target/dist/imprint-VERSION-PLATFORM.tar.gz, with a SHA-256
# file beside it. Prints the archive's path.
#
# usage: release-archive.sh [IMPRINT]     default: a new release build
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

if (($# == 0)); then
  use_pinned_toolchain
  (cd "$ROOT" && cargo build --locked --release -p imprint-node --bin imprint)
fi
binary=${1:-$TARGET/release/imprint}
[[ -x $binary ]] || die "no binary at $binary"
name=imprint-$("$binary" --version | cut -d ' ' -f 2)-$(uname -sm | tr 'A-Z ' 'a-z-')
dist=$TARGET/dist
rm -rf "${dist:?}/$name"
mkdir -p "$dist/$name"
cp "$binary" "$dist/$name/imprint"
cp -R "$ROOT"/{LICENSE,README.md,ARCHITECTURE.md,docs,proto/proto} "$dist/$name"
cd "$dist"
tar -czf "$name.tar.gz" "$name"
rm -r "$name"
if have sha256sum; then sha256sum "$name.tar.gz"; else shasum -a 256 "$name.tar.gz"; fi >"$name.tar.gz.sha256"
echo "$PWD/$name.tar.gz"
