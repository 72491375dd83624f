#!/usr/bin/env bash
# Raises the version in every place that has it, or checks that those places agree with Cargo.toml.
#
# usage: version.sh X.Y.Z [COMMIT]     begins that release. COMMIT is the release that ends (default: its tag)
#        version.sh --check [TAG]      with a tag, also that it is "v" and the version
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/../../../cluster-tests/scripts/lib.sh"
cd "$ROOT"

FILES=(Cargo.toml Cargo.lock proto/fuzz/Cargo.lock node/deploy/helm/Chart.yaml)
current=$(version)

# with_version VERSION FILE: prints the file as it should be. The fuzz targets' own crate has no version to keep.
with_version() {
  case $2 in
    *.toml) sed "s/^version = .*/version = \"$1\"/" "$2" ;;
    *.lock) sed "/^name = \"imprint-fuzz\"/b; /^name = \"imprint-/{n; s/.*/version = \"$1\"/}" "$2" ;;
    *.yaml) sed -E "s/^(version|appVersion): .*/\1: $1/" "$2" ;;
  esac
}

# How the row of the release in progress begins.
row() { echo "| [$1](#${1//./}), this one | |"; }

check() {
  local file wrong=()
  for file in "${FILES[@]}"; do
    with_version "$current" "$file" | diff "$file" - >&2 || wrong+=("$file")
  done
  [[ $(grep -F ', this one |' CHANGELOG.md) == "$(row "$current")"* ]] || wrong+=("the table in CHANGELOG.md")
  grep -qsxF "## $current" CHANGELOG.md || wrong+=(CHANGELOG.md)
  [[ ${1-v$current} == "v$current" ]] || wrong+=("the tag '$1'")
  ((${#wrong[@]} == 0)) || die "Cargo.toml has the version $current, unlike: ${wrong[*]}"
}

raise() {
  local new=$1 commit file text
  check
  printf '%s\n' "$new" "$current" | sort -CV && die "$new is not above $current"
  commit=$(git rev-parse --quiet --verify --short=8 "${2:-v$current}^{commit}") ||
    die "there is no ${2:-v$current}; name the commit of release $current after the version"
  for file in "${FILES[@]}"; do
    text=$(with_version "$new" "$file")
    printf '%s\n' "$text" >"$file"
  done
  # The new release starts at the logical version of the last one.
  sed -Ei "s@^(\| .*), this one \| \|( [0-9]+ \|)@$(row "$new")\2 |\n\1 | $commit |\2@" CHANGELOG.md
  sed -i "s/^## $current\$/## $new\n\n&/" CHANGELOG.md
  current=$new check
}

NUMBER='(0|[1-9][0-9]*)'
if [[ ${1-} == --check && $# -le 2 ]]; then
  check "${@:2}"
elif [[ ${1-} =~ ^$NUMBER\.$NUMBER\.$NUMBER$ && $# -le 2 ]]; then
  raise "$@"
else
  die "usage: version.sh X.Y.Z [COMMIT] | --check [TAG]"
fi
