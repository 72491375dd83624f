#!/usr/bin/env bash
# Lints and type-checks the console and its tests.
#
# usage: console-lint.sh [--write]     --write formats the files first
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

cd "$ROOT"
cluster-tests/scripts/console-tools.sh
PATH=$ROOT/cluster-tests/console/node_modules/.bin:$PATH
sources=(node/console cluster-tests/console)
prettier "${1:---check}" --print-width 130 --log-level warn "${sources[@]}"
eslint --config cluster-tests/console/eslint.config.js --max-warnings 0 "${sources[@]}"
tsc --project cluster-tests/console
