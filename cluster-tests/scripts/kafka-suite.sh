#!/usr/bin/env bash
# Runs Apache Kafka's own tests, each against a new cluster, and compares the results with kafka-suite/not-passed.tsv. Needs root.
#
# usage: kafka-suite.sh [-qrus1] [-j JOBS] [-t SECONDS] [-o DIR] IMPRINT [SUITE|CLASS[.REGEX]]...
#   -q  select the tests in kafka-suite/quick.txt
#   -r  resume: run only the tests that have no result in DIR
#   -u  update the list from the results
#   -s  go on after a failed assertion, to see a test's later failures too
#   -1  do not retry an unlisted failure
#   -j  tests at a time; default: three for each core, at most 12
#   -t  the time limit of a test; default: 75
#   -o  for results.tsv and the logs of failed tests; default: target/scripts/kafka-suite
# The suites are api, requests, tools, transactions and authorizer. The default is all.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

suite=$ROOT/cluster-tests/kafka-suite
jobs=$(($(nproc) < 4 ? 3 * $(nproc) : 12)) limit=75 retry=true out=$WORK/kafka-suite selectors=()
java=(java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx2g -Djava.net.preferIPv4Stack=true -Dorg.slf4j.simpleLogger.defaultLogLevel=warn)
while getopts qrus1j:t:o: option; do
  case $option in
    q) mapfile -t selectors < <(grep -v '^#' "$suite/quick.txt") ;;
    r) java+=(-Dresume=true) ;;
    u) java+=(-Dupdate=true) ;;
    s) java+=(-Dsoft=true) ;;
    1) retry=false ;;
    j) jobs=$OPTARG ;;
    t) limit=$OPTARG ;;
    o) out=$OPTARG ;;
    *) exit 2 ;;
  esac
done
shift $((OPTIND - 1))
[[ -f ${1-} && -x $1 ]] || die "name Imprint's binary"
[[ $jobs =~ ^[1-9][0-9]*$ && $limit =~ ^[1-9][0-9]*$ ]] || die "-j and -t take positive numbers, not $jobs and $limit"
((EUID == 0)) || die "needs root"
selectors+=("${@:2}")

build=$("$ROOT/cluster-tests/scripts/kafka-suite-build.sh")
mkdir -p "$out/tmp"
out=$(realpath "$out")
echo "127.0.0.1 localhost $HOSTNAME" >"$out/hosts"
java+=("-Dimprint=$(realpath "$1")" "-Dlist=$suite/not-passed.tsv" "-Dout=$out" "-Djobs=$jobs" "-Dlimit=$limit" "-Dretry=$retry"
  "-Djava.io.tmpdir=$out/tmp" "-Djdk.net.hosts.file=$out/hosts")

# Some tests name outside addresses, so the command's only network is loopback. Its nodes end with it, and keep their data in memory.
confined() {
  # shellcheck disable=SC2016
  setpriv --pdeathsig KILL unshare --net --pid --kill-child --mount-proc \
    sh -ec 'ip link set lo up; mount -t tmpfs tmpfs "$0"; exec "$@"' "$out/tmp" "$@"
}

for kafka in "$build"/[0-9]*; do
  confined "${java[@]}" "-Dkafka=${kafka##*/}" -cp "$kafka/patched:$build/classes:$kafka/jars/*" runner.Run "${selectors[@]}"
done
"${java[@]}" -cp "$build/classes" runner.Report "${selectors[@]}"
