#!/usr/bin/env bash
# Builds the binary with profile-guided optimisation: instruments it, trains it on three nodes on loopback, and builds it again.
# Prints its path. Needs Linux and Go.
#
# usage: pgo-binary.sh
# BUILD_PROFILE  release, or lto (the default)
# RUST_IMAGE     runs cargo in this image, so that the binary needs only its glibc (default: this machine's cargo)
# LLVM_PROFDATA  an llvm-profdata of the LLVM version in `rustc -vV` (default: that of rustup's component llvm-tools)
# PORT           as in compare-with-kafka.sh
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/../../../cluster-tests/scripts/lib.sh"
cd "$ROOT"
use_pinned_toolchain

profile=${BUILD_PROFILE:-lto}
triple=$(rustc --print host-tuple)
work=$(realpath -m "$WORK/pgo")
built=$work/target/$triple/$profile/imprint

# build RUSTC_FLAG...: with --target, the flags do not apply to build scripts and macros, and both builds share those.
build() {
  local container=() IFS=$'\x1f'
  # Its working directory is outside the checkout, where rust-toolchain.toml would make rustup fetch components.
  [[ -z ${RUST_IMAGE-} ]] ||
    container=(docker run --rm --user "$UID" -v "$ROOT:$ROOT" -v "$work:$work" -w / -e CARGO_ENCODED_RUSTFLAGS "$RUST_IMAGE")
  CARGO_ENCODED_RUSTFLAGS="$*" "${container[@]}" cargo build --manifest-path "$ROOT/Cargo.toml" --locked --profile "$profile" \
    --target "$triple" --target-dir "$work/target" -p imprint-node --bin imprint >&2
}

# train THREADS WORKLOAD...: no workload may kill a node, since a process writes its profile when it exits.
train() {
  LLVM_PROFILE_FILE=$work/raw/%p.profraw IMPRINT_WORKER_THREADS=$1 AGAINST=none timeout --foreground 15m \
    cluster-tests/scripts/compare-with-kafka.sh "$built" -rounds 1 -length 2s -scale 0.1 "${@:2}" >/dev/null
}

have go || die "the training needs Go"
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$triple/bin/llvm-profdata}
have "$profdata" || [[ ${LLVM_PROFDATA-} ]] || rustup component add llvm-tools >&2 || die "without rustup's llvm-tools, set LLVM_PROFDATA"
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
[[ $("$profdata" --version) == *"LLVM version $llvm."* ]] || die "$profdata is not of LLVM $llvm"
rm -rf "$work"/{raw,imprint}
mkdir -p "$work/raw"

# Symbol names depend on cargo's profile, so both builds need the same one. These flags skip its LTO without changing them.
build -Cprofile-generate -Clto=off -Clinker-plugin-lto=no

# One thread and several use different runtimes.
train 1 single small json-zstd tls-light-12 transactions queue
train 2 singles-16 batches-16k light-12 commits jobs native
# A process creates its file when it starts.
[[ -z $(find "$work/raw" -empty) ]] || die "a process left no profile in $work/raw"
"$profdata" merge -o "$work/imprint.profdata" "$work/raw"
rm -r "$work/raw"

build "-Cprofile-use=$work/imprint.profdata"
cp "$built" "$work/imprint"
echo "$work/imprint"
