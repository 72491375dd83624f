#!/usr/bin/env bash
# Installs and builds the Kafka client programs of cluster-tests/kafka, unless they are cached.
#
# usage: kafka-clients.sh [kcat|java|java3|python|go|node|oidc|azurite|avro|apicurio|flink|iceberg]...     default: all but the last two, which only long tests need
# Prints the directory of each.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

# Each of these runs in the sources' directory and fills $1.
install_java() {
  local jars
  jars=$("$ROOT/cluster-tests/scripts/kafka-jars.sh")
  ln -s "$jars" "$1/jars"
  quietly javac -J-XX:TieredStopAtLevel=1 -cp "$jars/*" -d "$1" ./*.java
}

# The same program on an older library.
install_java3() {
  local jars
  jars=$("$ROOT/cluster-tests/scripts/kafka-jars.sh" "$PWD/pom.xml")
  ln -s "$jars" "$1/jars"
  quietly javac -J-XX:TieredStopAtLevel=1 -cp "$jars/*" -d "$1" ../java/Client.java
}

install_flink() {
  local jars
  jars=$("$ROOT/cluster-tests/scripts/kafka-jars.sh" "$PWD/pom.xml")
  ln -s "$jars" "$1/jars"
  quietly javac -J-XX:TieredStopAtLevel=1 -Xlint:all,-path -Werror -cp "$jars/*" -d "$1" ./*.java
}

install_iceberg() { install_flink "$1"; }

# Not a client: Java's verdicts on pairs of Avro schemas.
install_avro() { install_flink "$1"; }

# Not a client: another schema registry.
install_apicurio() {
  local jars
  jars=$("$ROOT/cluster-tests/scripts/kafka-jars.sh" "$PWD/pom.xml")
  tar -xzf "$jars"/*.tar.gz -C "$1"
}

# Not a client: the OpenID Connect provider that clients log in through.
install_oidc() {
  local jars
  jars=$("$ROOT/cluster-tests/scripts/kafka-jars.sh" "$PWD/pom.xml")
  ln -s "$jars" "$1/jars"
}

install_python() {
  local python
  # lz4 has no build for Python 3.15 yet.
  python=python$(<.python-version)
  have "$python" || die "needs $python"
  quietly "$python" -m venv "$1"
  quietly "$1/bin/pip" install --no-compile -r requirements.txt
}

install_go() {
  need go
  quietly go build -buildvcs=false -o "$1/client" .
}

install_node() {
  need node
  cp ./*.js* "$1"
  quietly npm ci --prefix "$1" --ignore-scripts --no-audit --no-fund
}

# Not a client: the emulator of Azure Blob Storage.
install_azurite() { install_node "$1"; }

(($#)) || set -- kcat java java3 python go node oidc azurite avro apicurio
mkdir -p "$CACHE/kafka-clients"
for client; do
  case $client in
    kcat)
      have kcat || install_packages kcat
      dirname "$(command -v kcat)"
      continue
      ;;
    java) inputs=("$ROOT"/cluster-tests/{kafka/java/*.java,apache-kafka/pom.xml}) ;;
    java3) inputs=("$ROOT"/cluster-tests/kafka/{java/Client.java,java3/pom.xml}) ;;
    python) inputs=("$ROOT"/cluster-tests/kafka/python/{requirements.txt,.python-version}) ;;
    go | node | oidc | azurite | avro | apicurio | flink | iceberg) inputs=("$ROOT/cluster-tests/kafka/$client"/*.*) ;;
    *) die "no client $client; there are: kcat java java3 python go node oidc azurite avro apicurio flink iceberg" ;;
  esac
  dir=$CACHE/kafka-clients/$client-$(cat "${inputs[@]}" | cksum | cut -d ' ' -f 1)
  exec 9>"$dir.lock"
  flock 9
  if [[ ! -e $dir/installed ]]; then
    rm -rf "$dir" && mkdir "$dir"
    cd "$ROOT/cluster-tests/kafka/$client"
    "install_$client" "$dir"
    touch "$dir/installed"
  fi
  echo "$dir"
done
