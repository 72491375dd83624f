#!/usr/bin/env bash
# Builds the image for this machine's architecture, and writes it, the archive and the Debian package to target/dist. All three hold
# the binary of pgo-binary.sh. It is compiled in the Dockerfile's Rust image, so it needs only the glibc of Debian 12.
#
# usage: release-files.sh TAG      the tag must be "v" and the version in Cargo.toml
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/../../../cluster-tests/scripts/lib.sh"
cd "$ROOT"
node/deploy/scripts/version.sh --check "$*"

export RUST_IMAGE=${RUST_IMAGE:-$(sed -n 's/^ARG RUST_IMAGE=//p' Dockerfile)}
binary=$(node/deploy/scripts/pgo-binary.sh)

# The Dockerfile's last stage, around that binary.
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
cp "$binary" LICENSE "$context"
dockerfile_after "FROM $RUST_IMAGE AS build" 'COPY imprint /' >"$context/Dockerfile"
# An attestation would make the image a list, which publish.sh could not put into its own.
BUILDX_NO_DEFAULT_ATTESTATIONS=1 docker build --build-arg RUNTIME_IMAGE -t "$IMAGE" "$context" >&2

# The training ran another binary, and a published tag never moves.
container=$(docker run --detach --network none "$IMAGE" dev)
trap 'rm -rf "$context"; docker rm --force --volumes "$container" >/dev/null' EXIT
docker exec "$container" imprint cluster wait-ready --timeout 2m >&2 || { docker logs "$container" >&2; die "the image does not start"; }

node/deploy/scripts/release-archive.sh "$binary"
node/deploy/scripts/debian-package.sh "$binary"
node/deploy/scripts/release-image.sh
