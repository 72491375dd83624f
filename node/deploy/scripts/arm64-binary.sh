#!/usr/bin/env bash
# Cross-compiles a release binary for Linux on arm64, on Debian or Ubuntu. Prints its path.
# Without `rustup target add aarch64-unknown-linux-gnu`, it also compiles the standard library, from conda-forge's copy of the source.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/../../../cluster-tests/scripts/lib.sh"

triple=aarch64-unknown-linux-gnu flags=()
cd "$ROOT"
use_pinned_toolchain
{ have aarch64-linux-gnu-gcc && [[ -e /usr/aarch64-linux-gnu/include/stdio.h ]]; } || install_packages gcc-aarch64-linux-gnu libc6-dev-arm64-cross
if [[ ! -d $(rustc --print target-libdir --target "$triple") ]]; then
  rust=$(rustc --version | cut -d ' ' -f 2)
  library=$CACHE/rust-src-$rust/lib/rustlib/src/rust/library
  [[ -d $library ]] || quietly micromamba create -y -p "$CACHE/rust-src-$rust" -c conda-forge --no-deps "rust-src=$rust"
  # Both are unstable, which the pinned toolchain makes safe. The second is cargo's only way to a source outside the toolchain.
  export RUSTC_BOOTSTRAP=1 __CARGO_TESTS_ONLY_SRC_ROOT=$library
  flags=(-Z build-std)
fi
CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
  cargo build --locked --release --target "$triple" "${flags[@]}" -p imprint-node --bin imprint
echo "$TARGET/$triple/release/imprint"
