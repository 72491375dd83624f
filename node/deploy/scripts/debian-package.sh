#!/usr/bin/env bash
# Packs the binary and node/deploy/debian into target/dist/imprint_VERSION-REVISION_ARCHITECTURE.deb, with a SHA-256 file beside it.
# Prints the package's path.
#
# usage: debian-package.sh [IMPRINT]     for amd64 or arm64; default: a new release build
# REVISION  orders the packages of one version (default: the time of the last commit)
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/../../../cluster-tests/scripts/lib.sh"

binary=$(release_binary "$@")
case $(LC_ALL=C readelf --file-header "$binary") in
  *X86-64*) architecture=amd64 ;;
  *AArch64*) architecture=arm64 ;;
  *) die "$binary is neither for amd64 nor for arm64" ;;
esac
glibc=$(readelf --version-info "$binary" | grep -o 'GLIBC_[0-9][0-9.]*' | sort -V | tail -n 1)
version=$(version)-${REVISION:-$(TZ=UTC git -C "$ROOT" log -1 --format=%cd --date=format-local:%Y%m%d%H%M%S)}
package=$TARGET/dist/imprint_${version}_$architecture.deb

umask 022
tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
chmod 755 "$tree"
cd "$ROOT/node/deploy/debian"
install -D "$binary" "$tree/usr/bin/imprint"
install -t "$tree/usr/bin" ../imprint-back-to-kafka
install -D -m 644 -t "$tree/lib/systemd/system" imprint.service
install -D -m 644 -t "$tree/etc/imprint" imprint.toml
install -D -m 644 "$ROOT/LICENSE" "$tree/usr/share/doc/imprint/copyright"
cp -R --no-preserve=mode "$ROOT"/{CHANGELOG.md,docs} "$tree/usr/share/doc/imprint"
size=$(du -sk --apparent-size "$tree" | cut -f 1)
install -D -t "$tree/DEBIAN" postinst prerm postrm
echo /etc/imprint/imprint.toml >"$tree/DEBIAN/conffiles"
sed "s/@VERSION@/$version/; s/@ARCHITECTURE@/$architecture/; s/@GLIBC@/${glibc#GLIBC_}/; s/@SIZE@/$size/" control >"$tree/DEBIAN/control"
mkdir -p "$TARGET/dist"
quietly dpkg-deb --build --root-owner-group -Zzstd -z3 "$tree" "$package"
write_checksum "$package"
echo "$package"
