# shellcheck shell=bash
# What the tests that are scripts share, besides lib.sh. Sourced, not run. A test sets `work` to a temporary directory.
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

passed=0 failed=0 work=''

# check LABEL COMMAND...: one line per check; the first failure ends the run.
check() {
  local label=$1 start
  shift
  start=$(now_ms)
  if "$@" >"$work/output" 2>&1; then
    passed=$((passed + 1))
    printf 'ok     %6d ms  %s\n' $(($(now_ms) - start)) "$label"
  else
    failed=$((failed + 1))
    printf 'FAILED %6d ms  %s\n' $(($(now_ms) - start)) "$label"
    sed 's/^/       | /' "$work/output" | tail -n 40
    exit 1
  fi
}

# blocks FILE NAME: the lines of the code blocks marked `LANGUAGE NAME`.
blocks() {
  # shellcheck disable=SC2016 # Markdown fences
  sed -n '/^```[a-z]* '"$2"'$/,/^```$/{/^```/!p}' "$1" | grep .
}

# prints TEXT COMMAND...: the command succeeds, and its output has the text.
prints() { "${@:2}" >"$work/got" && grep -F -- "$1" "$work/got" && return; cat "$work/got"; return 1; }

# fails_with TEXT COMMAND...
fails_with() { ! "${@:2}" >"$work/got" 2>&1 && grep -F -- "$1" "$work/got" && return; cat "$work/got"; return 1; }

# For `trap summarize EXIT`.
summarize() {
  rm -rf --one-file-system "$work"
  printf '%d passed, %d failed\n' "$passed" "$failed"
}
