#!/usr/bin/env bash
# Builds librdkafka's test suite from the sources in the crate rdkafka-sys, unless it is cached. Prints its directory, which
# holds the sources, the runner as build/tests/test-runner and the suite's Java programs as build/java.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

version=4.11.1
suite=$CACHE/rdkafka-sys-$version
jars=$("$ROOT/cluster-tests/scripts/kafka-jars.sh")
mkdir -p "$CACHE"
exec 9>"$suite.lock"
flock 9
if [[ ! -e $suite/built ]]; then
  need cmake gcc
  packages=(make libssl-dev libzstd-dev zlib1g-dev rapidjson-dev)
  dpkg -s "${packages[@]}" >/dev/null 2>&1 || install_packages "${packages[@]}"
  say "building librdkafka's test suite"
  crate=$(mktemp -d)
  trap 'rm -rf "$crate"' EXIT
  cd "$crate"
  quietly cargo init --lib --vcs none --name suite
  quietly cargo add --no-default-features "rdkafka-sys@=$version"
  quietly cargo vendor
  rm -rf "$suite"
  mv vendor/rdkafka-sys/librdkafka "$suite"
  cd "$suite"
  # TESTS names one test instead of numbers: a test that fails can crash the next one of its number.
  sed -i 's/!strstr(tests_to_run, testnum)/strcmp(tests_to_run, test->name)/' tests/test.c
  # Some tests name their topics after __FILE__, which must not be a path.
  flags="-O0 -DWITH_RAPIDJSON=1 -fmacro-prefix-map=$suite/tests/="
  # Debian's RapidJSON has an error in a template that nothing instantiates.
  quietly cmake -B build -DRDKAFKA_BUILD_EXAMPLES=OFF -DCMAKE_C_FLAGS="$flags" -DCMAKE_CXX_FLAGS="$flags -Wno-template-body"
  quietly cmake --build build --parallel "${BUILD_JOBS:-1}"
  quietly javac -cp "$jars/*" -d build/java tests/java/*.java
  touch built
fi
echo "$suite"
