#!/usr/bin/env bash
# Runs every test that needs only Rust and a C compiler; the others are counted as skipped. Each test has a process and a deadline.
#
# usage: test.sh [quick] [NAME...]
# quick          leaves out clusters of processes and the simulator, and does not optimise
# NAME           runs only the tests whose name contains one of these
# TEST_THREADS   tests at a time (default: 6, which suits two cores, since many tests mostly wait)
# TEST_SECONDS   after which a test is killed and fails (default: 600)
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
flags=(--locked --workspace)
if [[ ${1-} == quick ]]; then
  flags+=(--exclude imprint-cluster-tests)
  shift
else
  flags+=("${OPTIMISED[@]}")
fi
[[ " $*" != *' -'* ]] || die "usage: $0 [quick] [NAME...]"
cd "$ROOT"
use_pinned_toolchain

THREADS=${TEST_THREADS:-6} DEADLINE=${TEST_SECONDS:-600}
# .config/nextest.toml has the same three rules, and gives their reasons.
ALONE='^(terms::the_term_grows|wide::a_consumer_of_many)'
CLUSTER_TARGETS='^(cluster|damage)$'
CLUSTERS=2

# Prints the package directory and the path of each test executable, with a tab between them.
build() {
  cargo test "${flags[@]}" --no-run --message-format json-render-diagnostics |
    sed -n 's|.*"manifest_path":"\([^"]*\)/Cargo.toml".*"profile":{[^}]*"test":true.*"executable":"\([^"]*\)".*|\1'$'\t''\2|p'
}

# enqueue DIRECTORY EXECUTABLE [NAME...]: adds its tests to the queues, as lines of a number, a label, the arguments and the test's name.
enqueue() {
  local target=${2##*/} all ignored name kind queue
  target=${target%-*}
  all=$("$2" --list --format terse "${@:3}") ignored=$("$2" --list --format terse --ignored)
  while read -r name kind; do
    [[ $kind == test ]] || continue
    if [[ $'\n'$ignored == *$'\n'"$name "* ]]; then
      skipped=$((skipped + 1))
      continue
    fi
    name=${name%:} queue=others total=$((total + 1))
    [[ ! $target =~ $CLUSTER_TARGETS ]] || queue=clusters
    [[ ! $name =~ $ALONE ]] || queue=alone
    printf '%s\t' "$total" "${1#"$ROOT"/} $target $name" "$1" "$2" "$name" >>"$scratch/$queue"
    echo >>"$scratch/$queue"
  done <<<"$all"
}

# Starts a command in a process group of its own, which also keeps it from ignoring SIGINT.
spawn() {
  set -m
  "$@" </dev/null &
  set +m
}

watch_deadline() {
  sleep "$DEADLINE"
  : >"$2.late"
  kill -KILL -- "-$1"
}

# Ends the running test with all that it started, and its watchdog.
end_test() {
  kill -KILL -- "-$running" "-$watchdog" || true
  wait "$watchdog" || true
  trap - EXIT
} 2>/dev/null

# run LOG LABEL COMMAND...
run() {
  local log=$1 label=$2 began=$SECONDS outcome=ok line
  shift 2
  spawn "$@" >>"$log" 2>&1
  running=$!
  spawn watch_deadline "$running" "$log" >/dev/null 2>&1
  watchdog=$!
  trap end_test EXIT
  wait "$running" 2>/dev/null || outcome=FAILED
  end_test
  [[ $outcome == ok || ! -e $log.late ]] || outcome='TIMED OUT'
  printf -v line '%9s %4d s  %s' "$outcome" $((SECONDS - began)) "$label"
  if [[ $outcome == ok ]]; then
    echo "$line" >>"$scratch/passed"
    echo "$line"
  else
    echo "$line" >>"$scratch/failed"
    printf '%s\n' "$line" "$(sed 's/^/    /' "$log")"
  fi
}

# work QUEUE...: runs each test that no other worker has taken. To take a test is to create its log.
work() {
  local queue number label directory executable name
  set -o noclobber
  for queue; do
    while IFS=$'\t' read -r number label directory executable name; do
      { true >"$scratch/$number"; } 2>/dev/null || continue
      cd "$directory"
      run "$scratch/$number" "$label" "$executable" --exact "$name" --nocapture
    done <"$scratch/$queue"
  done
}

finish() {
  local worker
  for worker in $(jobs -p); do kill "$worker" 2>/dev/null || true; done
  wait
  rm -rf "$scratch"
}

# macOS refuses a soft limit of "unlimited".
ulimit -Sn "$(ulimit -Hn)" 2>/dev/null || ulimit -Sn 10240
executables=$(build | sort)
[[ $executables ]] || die "cargo named no test executable"

scratch=$(mktemp -d)
trap finish EXIT
touch "$scratch"/{alone,clusters,others,passed,failed}
# The documentation tests count as one.
total=$(($# == 0)) skipped=0 SECONDS=0
while IFS=$'\t' read -r directory executable; do enqueue "$directory" "$executable" "$@"; done <<<"$executables"
((total > 0)) || die "no test matches $* ($skipped more need root, a tool or .ci/run long)"

spawn work alone
wait
for ((thread = 0; thread < THREADS; thread++)); do
  if ((thread < CLUSTERS)); then spawn work clusters others; else spawn work others; fi
done
wait
(($# > 0)) || spawn run "$scratch/doc" "documentation tests" cargo test "${flags[@]}" --doc
wait

passed=$(($(wc -l <"$scratch/passed")))
echo
cat "$scratch/failed"
echo "$SECONDS s, $skipped skipped"
echo "$passed passed, $((total - passed)) failed"
((passed == total))
