#!/usr/bin/env bash
# Unpacks the distribution's prometheus and promtool, unless they are cached. Prints their directory.
# Installing the packages would start a service.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

tools=$CACHE/prometheus
mkdir -p "$CACHE"
exec 9>"$tools.lock"
flock 9
if [[ ! -d $tools ]]; then
  rm -rf "$tools.partial" && mkdir "$tools.partial" && cd "$tools.partial"
  ((EUID != 0)) || apt_get update
  # Newer releases have promtool in a package of its own.
  for package in prometheus promtool; do
    [[ -x usr/bin/$package ]] && continue
    apt_get download "$package"
    dpkg-deb --extract "$package"_*.deb .
  done
  mv usr/bin "$tools"
  rm -r "$tools.partial"
fi
echo "$tools"
