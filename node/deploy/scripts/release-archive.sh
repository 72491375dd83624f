#!/usr/bin/env bash
# Packs the binary, imprint-back-to-kafka, the licence, the manual, the Helm chart and the .proto files into
# target/dist/imprint-VERSION-PLATFORM.tar.gz, with a SHA-256 file beside it. Prints the archive's path.
#
# usage: release-archive.sh [IMPRINT]     default: a new release build
# PLATFORM  the binary's, such as linux-aarch64 (default: this machine's)
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/../../../cluster-tests/scripts/lib.sh"

binary=$(release_binary "$@")
name=imprint-$(version)-${PLATFORM:-$(uname -sm | tr 'A-Z ' 'a-z-')}
dist=$TARGET/dist
rm -rf "${dist:?}/$name"
mkdir -p "$dist/$name/node/deploy"
cp "$binary" "$dist/$name/imprint"
cp -R "$ROOT"/{LICENSE,README.md,CHANGELOG.md,ARCHITECTURE.md,docs,proto/proto,node/deploy/imprint-back-to-kafka} "$dist/$name"
cp -RL "$ROOT/node/deploy/helm" "$dist/$name/node/deploy"
cd "$dist"
tar -czf "$name.tar.gz" "$name"
rm -r "$name"
write_checksum "$PWD/$name.tar.gz"
echo "$PWD/$name.tar.gz"
