#!/usr/bin/env bash
# Wraps rustc for sim.toml, since a profile can't tell a package's targets apart. Test code and tools take long to optimise and
# gain little, so only the libraries, `imprint` and `sim` keep their level.
set -euo pipefail

if [[ " $* " == *' --test '* || (${CARGO_BIN_NAME-} && $CARGO_BIN_NAME != @(imprint|sim)) ]]; then
  exec "$@" -C opt-level=0
fi
exec "$@"
