#!/usr/bin/env bash
# Publishes the image and the chart with the release workflow's scripts, to a registry on loopback. Then an engine without any image
# runs the README's commands for a published one. The registry and that engine are in the namespaces of isolated.sh. Needs root.
#
# usage: registry-test.sh      the image imprint:dev must be there. That of the other architecture is a stand-in, and never runs
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/checks.sh"

SCRIPTS=$ROOT/cluster-tests/scripts
PACKAGING=$ROOT/node/deploy/scripts
PATH=$CACHE/helm/bin:$CACHE/registry/usr/bin:$PATH
REGISTRY=127.0.0.1:5000
REPOSITORY=$REGISTRY/owner/imprint
VERSION=$(version)
PROMISED_MS=60000

# Outside the namespaces: what needs the network or the machine's engine.
prepare() {
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  docker save -o "$work/image.tar" "$IMAGE" || die "no image $IMAGE; '.ci/run release' builds it"
  have helm || quietly micromamba create -y -p "$CACHE/helm" -c conda-forge kubernetes-helm
  { have curl && have jq; } || install_packages curl jq
  # Installing the package would start a service.
  have docker-registry || (cd "$work" && apt_get update && apt_get download docker-registry && dpkg-deb --extract ./*.deb "$CACHE/registry")
  "$SCRIPTS/isolated.sh" "$SCRIPTS/registry-test.sh" "$work"
}

main() {
  local began took
  work=$1
  cd "$ROOT"
  trap finish EXIT
  # These hide the sockets and settings of the machine's engine.
  mount -t tmpfs tmpfs /run
  mount --mkdir -t tmpfs tmpfs /etc/docker
  unset DOCKER_HOST DOCKER_CONTEXT COMPOSE_FILE
  mkdir "$work/client"
  ln -s "${DOCKER_CONFIG:-$HOME/.docker}/cli-plugins" "$work/client"
  export DOCKER_CONFIG=$work/client CARGO_TARGET_DIR=$work COMPOSE_PROJECT_NAME=imprint-test CLUSTER_IMAGE=$REPOSITORY:$VERSION

  check "an engine and a registry start" start
  check "the image is saved" save_own
  check "one architecture is not published alone" fails_with "imprint-$VERSION-image-" publish
  check "nor under the other's name" mislabelled
  check "the registry is still empty" prints '"repositories":[]' curl -fsS "$REGISTRY/v2/_catalog"
  check "the other architecture's image is saved" save_other
  check "both are published, with the chart" publish
  check "publishing can be repeated" publish
  check "one tag has both architectures" prints '["linux/amd64","linux/arm64"]' platforms
  check "the published chart takes the image by one value" prints "image: \"$CLUSTER_IMAGE\"" \
    helm template log "oci://$REPOSITORY/charts/imprint" --version "$VERSION" --plain-http --kube-version 1.28.0 --set "image.repository=$REPOSITORY,insecure=true"
  check "the engine forgets all images" docker image prune --all --force
  check "it has none" has_images ''

  began=$(now_ms)
  check "the README's commands pull the image and deliver a message" quick_start
  took=$(($(now_ms) - began))
  echo "from the pushed image to the first consumed message: $took ms"
  check "that took less than a minute" test "$took" -lt "$PROMISED_MS"
  check "nothing was built" has_images "$CLUSTER_IMAGE"
  check "the secure override has no other image" prints "[\"$CLUSTER_IMAGE\"]" secure_images
}

start() {
  dockerd --data-root "$work/engine" >"$work/dockerd.log" 2>&1 &
  echo "{version: 0.1, http: {addr: '$REGISTRY'}, storage: {filesystem: {rootdirectory: '$work/registry'}}}" >"$work/registry.yml"
  docker-registry serve "$work/registry.yml" >"$work/registry.log" 2>&1 &
  until_true 60 docker info && until_true 60 curl -f "$REGISTRY/v2/"
}

save_own() { docker load -i "$work/image.tar" && own=$("$PACKAGING/release-image.sh"); }

# Written by hand, since older engines ignore the --platform of `docker import`.
save_other() {
  local architecture=arm64 layer
  [[ $own == *x86_64.tar.gz ]] || architecture=amd64
  read -r layer _ < <(tar -c LICENSE | tee "$work/layer.tar" | sha256sum)
  jq -n "{os: \"linux\", architecture: \"$architecture\", config: {}, rootfs: {type: \"layers\", diff_ids: [\"sha256:$layer\"]}}" >"$work/config.json"
  echo '[{"Config": "config.json", "Layers": ["layer.tar"], "RepoTags": ["stand-in:latest"]}]' >"$work/manifest.json"
  tar -C "$work" -c manifest.json config.json layer.tar | docker load && "$PACKAGING/release-image.sh" stand-in
}

mislabelled() {
  cp "$own" "$work/own" &&
    tee "$work/dist/imprint-$VERSION-image-"{x86_64,aarch64}.tar.gz <"$work/own" >/dev/null && fails_with 'has no image for' publish
}

# With capitals, as GitHub may spell it.
publish() { "$PACKAGING/publish.sh" "${REPOSITORY/owner/Owner}" "$work/dist"; }

platforms() { docker manifest inspect --insecure "$CLUSTER_IMAGE" | jq -c '[.manifests[].platform | "\(.os)/\(.architecture)"] | sort'; }

has_images() { docker images --all --format '{{.Repository}}:{{.Tag}}' >"$work/got" && cat "$work/got" && [[ $(<"$work/got") == "$1" ]]; }

# The block for a published image replaces the quick start's first command.
quick_start() {
  local commands
  commands=$(blocks README.md published && blocks README.md quickstart | tail -n +2) &&
    timeout 300 bash -euo pipefail -c "$commands" </dev/null | tail -n 1 | grep -x hello
}

secure_images() {
  docker compose -f docker-compose.yml -f docs/compose.secure.yml --profile grow --profile observe config --format json |
    jq -c '[.services | del(.prometheus, .grafana)[].image] | unique'
}

# The engine, its containers and the registry end with the namespaces, and `prepare` then removes the files.
finish() {
  ((failed == 0)) || tail -n 5 "$work"/*.log
  printf '%d passed, %d failed\n' "$passed" "$failed"
}

if [[ ${ISOLATED-} && $# == 1 ]]; then main "$1"; else prepare; fi
