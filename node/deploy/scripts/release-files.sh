#!/usr/bin/env bash
# Builds the image for this machine's architecture, and writes it, the archive and the Debian package to target/dist. All three hold
# the image's binary, which needs only the glibc of Debian 12.
#
# usage: release-files.sh TAG      the tag must be "v" and the version in Cargo.toml
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/../../../cluster-tests/scripts/lib.sh"
cd "$ROOT"
node/deploy/scripts/version.sh --check "$*"

binary=$WORK/release-files/imprint
mkdir -p "${binary%/*}"
# An attestation would make the image a list, which publish.sh could not put into its own.
BUILDX_NO_DEFAULT_ATTESTATIONS=1 CLUSTER_IMAGE=$IMAGE BUILD_PROFILE=lto docker compose build >&2
copy_from_image "$binary"
node/deploy/scripts/release-archive.sh "$binary"
node/deploy/scripts/debian-package.sh "$binary"
node/deploy/scripts/release-image.sh
