#!/usr/bin/env bash
# Prints this version's section of the changelog as the notes of a GitHub release: without its title, and with links to the tag's files.
#
# usage: release-notes.sh URL      the repository's, such as https://github.com/OWNER/NAME
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/../../../cluster-tests/scripts/lib.sh"

files=${1:?usage: release-notes.sh URL}/blob/v$(version)
# A link is relative if it has no colon. The last rule takes what the one before it has left.
sed -En "/^## $(version)\$/,/^## /{
  /^## /d
  s|\]\(#|](CHANGELOG.md#|g
  s|\]\(([^):]*)\)|]($files/\1)|g
  p
}" "$ROOT/CHANGELOG.md"
