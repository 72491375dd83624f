#!/usr/bin/env bash
# Builds the image for this machine's architecture, and writes it, the archive and the Debian package to target/dist. All three hold
# the image's binary, which needs only the glibc of Debian 12.
#
# usage: release-files.sh TAG      the tag must be "v" and the version in Cargo.toml
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
cd "$ROOT"
cluster-tests/scripts/version.sh --check "$*"

binary=$WORK/release-files/imprint
image=$TARGET/dist/imprint-$(version)-image-$(uname -m).tar.gz
mkdir -p "${binary%/*}" "${image%/*}"
BUILD_PROFILE=lto docker compose build >&2
copy_from_image "$binary"
cluster-tests/scripts/release-archive.sh "$binary"
cluster-tests/scripts/debian-package.sh "$binary"
docker tag "$IMAGE" "imprint:$(version)"
docker save "imprint:$(version)" | gzip >"$image"
write_checksum "$image"
echo "$image"
