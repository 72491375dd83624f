#!/usr/bin/env bash
# Prints this version's page of docs/releases as the notes of a GitHub release: without its title, and with links to the tag's files.
#
# usage: release-notes.sh URL      the repository's, such as https://github.com/OWNER/NAME
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

files=${1:?usage: release-notes.sh URL}/blob/v$(version)
page=$(version).md
# A link is relative if it has no colon. Each rule takes what the ones before it have left.
sed -E "1,2d
  s|\]\(#|]($page#|g
  s|\]\(\.\./\.\./|]($files/|g
  s|\]\(\.\./|]($files/docs/|g
  s|\]\(([^):]*)\)|]($files/docs/releases/\1)|g" "$ROOT/docs/releases/$page"
