#!/usr/bin/env bash
# Prepares a Debian machine that has no image registry for `docker compose build`. Steps whose result exists are skipped.
#
# usage: docker-local.sh engine       installs and starts the engine; exit code 77 if it cannot start on this machine
#        docker-local.sh runtime      makes the base image RUNTIME_IMAGE
#        docker-local.sh rust         makes that, and the base image RUST_IMAGE
#        docker-local.sh prometheus   makes PROMETHEUS_IMAGE, on top of the image imprint:dev
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

RELEASE=bookworm

engine() {
  have dockerd || install_packages docker.io
  # Newer releases have the client in a package of its own.
  have docker || install_packages docker-cli
  [[ -x /usr/bin/docker-compose ]] || install_packages docker-compose
  docker info >/dev/null 2>&1 && return
  ((EUID == 0)) || die "the engine isn't running and only root can start it"
  say "starting dockerd, log in $WORK/dockerd.log"
  setsid nohup dockerd >"$WORK/dockerd.log" 2>&1 </dev/null &
  until_true 60 docker info || { tail -n 20 "$WORK/dockerd.log" >&2; exit 77; }
}

exists() { docker image inspect "$1" >/dev/null 2>&1; }

import() { tar -C "$scratch/root" --exclude './var/cache/apt/*' --exclude './var/lib/apt/*' -c . | docker import - "$1" >/dev/null; }

# A minimal Debian from this machine's mirror, in $scratch/root.
bootstrap() {
  local mirror
  [[ -d $scratch/root ]] && return
  install_packages debootstrap
  # shellcheck disable=SC2016 # apt's placeholder
  mirror=$(flock /var/lib/apt apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' "Codename: $RELEASE" 'Component: main' | sed -n 1p)
  [[ -n $mirror ]] || die "apt has no source for $RELEASE; set PULL_IMAGES=1 to use the public base images"
  quietly debootstrap --variant=minbase "$RELEASE" "$scratch/root" "$mirror"
}

runtime() {
  exists "${RUNTIME_IMAGE:?}" && return
  say "making $RUNTIME_IMAGE"
  bootstrap
  import "$RUNTIME_IMAGE"
}

# toolchain IMAGE: Debian with a C compiler and this machine's Rust.
toolchain() {
  say "making $1"
  bootstrap
  quietly chroot "$scratch/root" apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io gcc libc6-dev
  cp -a "$(rustc --print sysroot)"/{bin,lib} "$scratch/root/usr/local"
  import "$1"
}

# The Rust image has the crates of Cargo.lock vendored, so the build needs no network.
rust() {
  local toolchain inputs
  : "${RUST_IMAGE:?}"
  runtime
  use_pinned_toolchain
  toolchain=imprint-toolchain:$(rustc --version | cut -d ' ' -f 2)
  exists "$toolchain" || toolchain "$toolchain"
  inputs=$toolchain-$(grep '^checksum' Cargo.lock | sha256sum | cut -c 1-16)
  [[ $(docker image inspect -f '{{.Config.Labels.inputs}}' "$RUST_IMAGE" 2>/dev/null) == "$inputs" ]] && return
  say "making $RUST_IMAGE"
  quietly cargo vendor --locked "$scratch/context/cargo/vendor"
  printf '[source]\ncrates-io.replace-with = "vendored"\nvendored.directory = "/cargo/vendor"\n' >"$scratch/context/cargo/config.toml"
  cp /etc/ssl/certs/ca-certificates.crt "$scratch/context"
  printf 'FROM %s\nCOPY cargo /cargo\nCOPY *.crt /etc/ssl/certs/\nENV CARGO_HOME=/cargo CARGO_NET_OFFLINE=true\n' "$toolchain" >"$scratch/context/Dockerfile"
  DOCKER_BUILDKIT=0 quietly docker build --label "inputs=$inputs" -t "$RUST_IMAGE" "$scratch/context"
}

# The distribution's Prometheus, with the user and the data directory of the official image.
prometheus() {
  : "${PROMETHEUS_IMAGE:?}"
  exists "$PROMETHEUS_IMAGE" && return
  DOCKER_BUILDKIT=0 docker build -q -t "$PROMETHEUS_IMAGE" -f - "$(cluster-tests/scripts/prometheus.sh)" <<EOF
FROM $IMAGE
USER root
COPY prometheus promtool /usr/bin/
RUN install -d -o nobody /prometheus
USER nobody
WORKDIR /prometheus
HEALTHCHECK NONE
ENTRYPOINT ["prometheus"]
EOF
}

cd "$ROOT"
mkdir -p "$WORK"
scratch=$(mktemp -d)
trap 'rm -rf --one-file-system "$scratch"' EXIT
case ${1-} in
  engine) engine ;;
  runtime) runtime ;;
  rust) rust ;;
  prometheus) prometheus ;;
  *) die "usage: docker-local.sh engine | runtime | rust | prometheus" ;;
esac
