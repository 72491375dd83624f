#!/usr/bin/env bash
# Lints and type-checks the Kafka client programs.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

installed() { "$ROOT/cluster-tests/scripts/kafka-clients.sh" "$1"; }
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

cd "$ROOT/cluster-tests/kafka/java"
dir=$(installed java)
javac -Xlint:all,-path -Werror -cp "$dir/jars/*" -d "$scratch" ./*.java ../../apache-kafka/*.java

cd ../python
dir=$(installed python)
"$dir/bin/ruff" check --no-cache
"$dir/bin/ruff" format --no-cache --check
"$dir/bin/mypy" --cache-dir "$dir/mypy-cache" .

installed go >/dev/null
for module in kafka/go kload; do
  cd "$ROOT/cluster-tests/$module"
  [[ -z $(gofmt -l .) ]] || die "run gofmt in $PWD"
  go vet .
done

# The installed copy has the packages beside it.
dir=$(installed node)
cd "$dir"
node_modules/.bin/biome check --error-on-warnings --indent-style=space --line-width=120 ./*.js
node_modules/.bin/tsc --allowJs --checkJs --strict --noEmit --skipLibCheck --module nodenext --target esnext --types node ./*.js
