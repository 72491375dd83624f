#!/usr/bin/env bash
# Downloads Apache Kafka's jars with Maven, unless they are cached. Prints their directory.
#
# usage: kafka-jars.sh [POM]     default: the broker, tools and clients of apache-kafka/pom.xml
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

pom=${1:-$ROOT/cluster-tests/apache-kafka/pom.xml}
jars=$CACHE/kafka-jars-$(cksum <"$pom" | cut -d ' ' -f 1)
mkdir -p "$CACHE"
exec 9>"$jars.lock"
flock 9
if [[ ! -d $jars ]]; then
  need javac mvn
  quietly mvn --batch-mode -f "$pom" org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies \
    -DoutputDirectory="$jars.partial"
  mv "$jars.partial" "$jars"
fi
echo "$jars"
