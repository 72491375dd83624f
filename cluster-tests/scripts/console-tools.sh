#!/usr/bin/env bash
# Installs what the console's tests and linters need, unless it is there: Chromium, kcat, faketime, Apache Kafka and the
# packages of cluster-tests/console.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

need node
have "${CHROMIUM:-chromium}" || install_packages chromium fonts-inter fonts-dejavu-core
have kcat || install_packages kcat
have faketime || install_packages faketime
"$ROOT/cluster-tests/scripts/kafka-jars.sh" >/dev/null

cd "$ROOT/cluster-tests/console"
if ! cmp -s package-lock.json node_modules/installed; then
  quietly npm ci --ignore-scripts --no-audit --no-fund
  cp package-lock.json node_modules/installed
fi
