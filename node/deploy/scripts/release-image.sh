#!/usr/bin/env bash
# Writes an image to target/dist/imprint-VERSION-image-MACHINE.tar.gz, with a SHA-256 file beside it. It loads as imprint:VERSION.
# Prints the file's path.
#
# usage: release-image.sh [IMAGE]     default: imprint:dev
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/../../../cluster-tests/scripts/lib.sh"

image=${1:-$IMAGE}
case $(docker image inspect -f '{{.Architecture}}' "$image") in
  amd64) machine=x86_64 ;;
  arm64) machine=aarch64 ;;
  *) die "$image is neither for amd64 nor for arm64" ;;
esac
file=$TARGET/dist/imprint-$(version)-image-$machine.tar.gz
mkdir -p "$TARGET/dist"
docker tag "$image" "imprint:$(version)"
docker save "imprint:$(version)" | gzip >"$file"
write_checksum "$file"
echo "$file"
