#!/usr/bin/env bash
# Pushes the images of release-files.sh as REPOSITORY:VERSION, which serves both architectures, and the Helm chart to
# oci://REPOSITORY/charts/imprint. Docker and Helm must be logged in. Each architecture also has a tag, such as VERSION-arm64.
#
# usage: publish.sh REPOSITORY DIR     such as ghcr.io/OWNER/NAME; DIR has both images, and gets the packaged chart
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/../../../cluster-tests/scripts/lib.sh"
[[ $# == 2 && $1 == */* ]] || die "usage: publish.sh REPOSITORY DIR"

# GitHub's names may have capitals, but not a registry's.
repository=${1,,} dist=$2 version=$(version)
image=$repository:$version
docker_flags=() helm_flags=() parts=()
# A registry on loopback has no TLS.
[[ $repository != 127.0.0.1:* ]] || docker_flags=(--insecure) helm_flags=(--plain-http)

# load MACHINE ARCHITECTURE: the kernel's name and the registry's.
load() {
  local file=$dist/imprint-$version-image-$1.tar.gz
  docker load --quiet --input "$file"
  [[ $(docker image inspect -f '{{.Architecture}}' "imprint:$version") == "$2" ]] || die "$file has no image for $2"
  docker tag "imprint:$version" "$image-$2"
  parts+=("$image-$2")
}

# Nothing is pushed unless everything is there.
load x86_64 amd64
load aarch64 arm64
helm package "$ROOT/node/deploy/helm" -d "$dist"

for part in "${parts[@]}"; do docker push --quiet "$part"; done
docker manifest create "${docker_flags[@]}" --amend "$image" "${parts[@]}"
docker manifest push "${docker_flags[@]}" --purge "$image"
helm push "${helm_flags[@]}" "$dist/imprint-$version.tgz" "oci://$repository/charts"
