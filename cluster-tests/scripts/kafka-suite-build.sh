#!/usr/bin/env bash
# Downloads Apache Kafka's tests, compiles their runner and patches their fixtures, unless that is cached. Prints a directory that has
# `classes`, and `jars` and `patched` under each Kafka version.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

cd "$ROOT/cluster-tests/kafka-suite"
build=$CACHE/kafka-suite-$(cat ./*/*.java ./*/pom.xml META-INF/services/* | cksum | cut -d ' ' -f 1)
mkdir -p "$CACHE"
exec 9>"$CACHE/kafka-suite.lock"
flock 9
have ip || install_packages iproute2
# The last version is the newest, and the runner is compiled with its jars.
for version in [0-9]*; do
  jars=$(../scripts/kafka-jars.sh "$PWD/$version/pom.xml")
  mkdir -p "$build/$version"
  ln -sfn "$jars" "$build/$version/jars"
done
if [[ ! -e $build/complete ]]; then
  javac -J-XX:TieredStopAtLevel=1 -Xlint:all,-path -Werror -cp "$jars/*" -d "$build/classes" ./*/*.java
  cp -R META-INF "$build/classes"
  for version in [0-9]*; do
    java -XX:TieredStopAtLevel=1 -cp "$build/classes:$build/$version/jars/*" fixture.Patches "$build/$version/patched"
  done
  touch "$build/complete"
fi
echo "$build"
