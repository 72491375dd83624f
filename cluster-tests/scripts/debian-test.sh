#!/usr/bin/env bash
# Installs, upgrades and removes the Debian package under a real systemd, which runs on a throwaway overlay of this machine's files.
#
# usage: debian-test.sh IMPRINT     needs root
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/machines.sh"

main() {
  work=$(mktemp -d)
  trap finish EXIT
  make_machine debian
  check "two revisions are built" build "$1"
  check "systemd starts" boot debian
  check "the package installs" machine dpkg -i /packages/1.deb
  check "the way back to Kafka is installed" prints usage: machine imprint-back-to-kafka --help
  check "systemd has no complaint about the unit" silent systemd-analyze verify imprint.service
  check "the node is not started" is ActiveState=inactive
  check "the operator's commands start it" machine bash -euc "$(blocks "$ROOT/docs/packages.md" start)"
  check "its log is in the journal" until_true "$WAIT_SECONDS" prints INFO machine journalctl -u imprint
  check "it runs as its own user" prints imprint machine stat -c %U /var/lib/imprint/identity
  check "a message is produced" machine sh -ec 'imprint topic create kept; echo hello | imprint produce kept'
  check "the node is killed" machine systemctl kill --signal KILL imprint
  check "systemd restarts it" until_true "$WAIT_SECONDS" is NRestarts=1
  check "the message is there" has_message

  local process
  process=$(machine systemctl show -p MainPID imprint)
  check "the configuration is edited" machine sh -c 'echo "rack = \"edited\"" >>/etc/imprint/imprint.toml'
  check "the package is upgraded" prints 'systemctl restart imprint' machine dpkg -i /packages/2.deb
  check "the node was not restarted" is "$process"
  check "the operator's commands restart it" machine bash -euc "$(blocks "$ROOT/docs/packages.md" restart)"
  check "the edit is kept" prints edited machine imprint cluster status
  check "the message is there" has_message

  check "the configuration is broken" machine sh -c 'echo nonsense >>/etc/imprint/imprint.toml; systemctl restart imprint || true'
  check "systemd gives up" until_true "$WAIT_SECONDS" is ActiveState=failed
  check "the configuration is repaired" machine sh -ec 'sed -i /^nonsense/d /etc/imprint/imprint.toml; systemctl start imprint'
  check "the message is there" has_message

  check "the package is purged" machine dpkg --purge imprint
  check "the node has stopped" is ActiveState=inactive
  check "its files are gone" silent find /etc /usr/bin /lib/systemd/ -name 'imprint*'
  check "it is installed and started again" machine sh -ec 'dpkg -i /packages/2.deb; systemctl start imprint'
  check "the message is there" has_message
}

build() {
  local n packages=$work/machines/debian/root/packages
  mkdir -p "$packages"
  for n in 1 2; do build_package "$1" "$n" "$packages/$n.deb" || return 1; done
}

machine() { on debian "$@"; }

silent() { machine "$@" >"$work/got" 2>&1 && [[ ! -s $work/got ]] && return; cat "$work/got"; return 1; }

# is PROPERTY=VALUE, of the unit.
is() { machine systemctl show -p "${1%=*}" imprint | grep -x "$1"; }

has_message() { machine imprint cluster wait-ready && prints hello machine imprint consume kept --exit-at-end; }

finish() {
  ((failed == 0)) || machine journalctl -n 40 -u imprint >&2 || true
  remove_machines
  summarize
}

IMPRINT=$(realpath "${1:?usage: debian-test.sh IMPRINT}")
if [[ ${ISOLATED-} ]]; then
  main "$IMPRINT"
else
  run_isolated "$0" "$IMPRINT"
fi
