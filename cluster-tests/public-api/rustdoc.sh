#!/usr/bin/env bash
# rustdoc with JSON output, which is unstable. Cargo must not see RUSTC_BOOTSTRAP: it would rebuild the dependencies.
# Hidden items are included, since programs can use them: former paths are hidden re-exports.
RUSTC_BOOTSTRAP=1 exec rustdoc "$@" -Z unstable-options --output-format json --document-hidden-items
