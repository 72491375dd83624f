# shellcheck shell=bash disable=SC2034
# What the scripts here and in node/deploy/scripts share: paths, messages, polling and the toolchain. Sourced, not run.

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
TARGET=${CARGO_TARGET_DIR:-$ROOT/target}
WORK=$TARGET/scripts
# Cargo's flags for the build that the tests and the simulator share.
OPTIMISED=(--config "$ROOT/cluster-tests/sim.toml")
# Tools and builds that outlive a clone.
CACHE=${BUILD_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/imprint}
IMAGE=imprint:dev
# Compose would build and run the image of this name instead.
unset CLUSTER_IMAGE
# The releases whose gRPC calls and data must keep working, newest first.
RELEASES=(a526bef6 240f70a3 78a590eb 6d8901d7 b65e3bdc 9e011427 a122153 48542ef)

say() { printf '%s\n' "$*" >&2; }
die() { say "error: $*"; exit 1; }
have() { command -v "$1" >/dev/null 2>&1; }

# need PROGRAM...: fails unless each is installed, in the version that the project targets or a later one.
need() {
  local program wanted flag found
  for program; do
    flag=--version
    case $program in
      cmake) wanted=4.4 ;;
      gcc) wanted=16 flag=-dumpfullversion ;;
      go) wanted=1.27 flag=version ;;
      javac) wanted=25 ;;
      mvn) wanted=3.10 ;;
      node) wanted=26 ;;
      python3) wanted=3.15 ;;
    esac
    [[ $("$program" "$flag" 2>/dev/null) =~ [0-9]+(\.[0-9]+)* ]] || die "needs $program $wanted or later"
    found=${BASH_REMATCH[0]}
    printf '%s\n' "$wanted" "$found" | sort -CV || die "needs $program $wanted or later, not $found"
  done
}

# until_true SECONDS COMMAND...: polls until the command succeeds; fails when the time is up.
until_true() {
  local end=$((SECONDS + $1))
  shift
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < end)) || return 1
    sleep 0.2
  done
}

# Milliseconds since an arbitrary start.
now_ms() { local t=${EPOCHREALTIME/[.,]/}; echo $((t / 1000)); }

install_packages() {
  ((EUID == 0)) || die "needs root to install $*"
  say "installing $*"
  apt_get update && apt_get install -y --no-install-recommends "$@"
}

# Stages and tests run side by side, and apt-get fails when another holds its locks, so they take turns. The timeout is for the
# system's own updates.
apt_get() {
  DEBIAN_FRONTEND=noninteractive quietly flock --close /var/lib/apt apt-get -o DPkg::Lock::Timeout=600 "$@"
}

# Runs a command and shows its output only if it fails.
quietly() {
  local output
  output=$("$@" 2>&1 </dev/null) || { tail -n 40 <<<"$output" >&2; die "failed: $*"; }
}

version() { sed -n 's/^version = "\(.*\)"/\1/p' "$ROOT/Cargo.toml"; }

# release_binary [IMPRINT]: prints the path of that binary, or of a new release build.
release_binary() {
  if (($# == 0)); then
    use_pinned_toolchain
    (cd "$ROOT" && cargo build --locked --release -p imprint-node --bin imprint) || exit
    set -- "$TARGET/release/imprint"
  fi
  [[ -x $1 ]] || die "no binary at $1"
  realpath "$1"
}

# build_binaries FLAG...: the whole workspace and an example select the tests' features, so that this shares their dependencies.
build_binaries() { cargo build --locked --workspace --example produce "$@"; }

# copy_from_image PATH: the binary of $IMAGE.
copy_from_image() { rm -f "$1" && docker run --rm --entrypoint cat "$IMAGE" /usr/local/bin/imprint >"$1" && chmod +x "$1"; }

# dockerfile_after LINE...: the Dockerfile's last stage, with these lines as its stage `build`.
dockerfile_after() {
  grep '^ARG RUNTIME_IMAGE' "$ROOT/Dockerfile"
  printf '%s\n' "$@"
  sed -n '/^FROM .*RUNTIME_IMAGE/,$p' "$ROOT/Dockerfile"
}

write_checksum() { (cd "${1%/*}" && if have sha256sum; then sha256sum "${1##*/}"; else shasum -a 256 "${1##*/}"; fi) >"$1.sha256"; }

# export_released DIR COMMIT [PATH...]: the sources of a release, from git history.
export_released() {
  rm -rf "$1" && mkdir -p "$1" && git -C "$ROOT" archive "${@:2}" | tar -x -m -C "$1"
}

# rust-toolchain.toml names an exact version. Where that very compiler is installed under another name (`stable`, say) and rustup
# may not or cannot fetch a second copy, use the one that is there; a different version is never taken silently.
use_pinned_toolchain() {
  local pinned installed name
  have rustup || return 0
  pinned=$(sed -n 's/^channel *= *"\(.*\)"/\1/p' "$ROOT/rust-toolchain.toml" 2>/dev/null)
  [[ -n $pinned && -z ${RUSTUP_TOOLCHAIN:-} ]] || return 0
  installed=$(rustup toolchain list)
  [[ $'\n'$installed != *$'\n'"$pinned"-* ]] || return 0
  while read -r name _; do
    if [[ $(rustup run "$name" rustc --version 2>/dev/null) == "rustc $pinned "* ]]; then
      say "toolchain $pinned is installed as $name"
      export RUSTUP_TOOLCHAIN=$name
      return 0
    fi
  done <<<"$installed"
}
