# shellcheck shell=bash
# Machines for the tests that install the Debian package, besides checks.sh. Each is a real systemd on a throwaway overlay of this
# machine's files, in namespaces of its own. Sourced, not run.
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/checks.sh"

# Ends a stuck run on a loaded machine.
WAIT_SECONDS=120
# Each machine's systemd.
declare -A init=()

# run_isolated SCRIPT ARGUMENT...: where machines can be made.
run_isolated() {
  { have systemd-analyze && have pgrep && have readelf && have catatonit && have ip; } || install_packages systemd procps binutils catatonit iproute2
  # The overlays show this machine's package database, which must not change meanwhile.
  flock /var/lib/apt "$ROOT/cluster-tests/scripts/isolated.sh" "$@"
}

# make_machine NAME: its files are in $work/machines/NAME/root.
make_machine() {
  local dir=$work/machines/$1 root=$work/machines/$1/root
  mountpoint -q "$work/machines" || mount --mkdir -t tmpfs tmpfs "$work/machines"
  mkdir -p "$dir"/{upper,work}
  mount --mkdir -t overlay -o "lowerdir=/,upperdir=$dir/upper,workdir=$dir/work" overlay "$root"
  # None of this machine's services may start, and no node or home directory of its own may show through.
  chroot "$root" bash -c 'rm -rf /etc/{systemd/system/*,fstab,imprint,default/imprint} /lib/systemd/system{/*.wants,-generators} /var/lib/imprint'
  mount -t tmpfs -o mode=700 tmpfs "$root/root"
  mount -t tmpfs -o mode=755 tmpfs "$root/run"
  mount -t tmpfs -o mode=755 tmpfs "$root/dev"
  cp -a /dev/{null,zero,full,random,urandom,tty,ptmx} "$root/dev"
  mkdir -p "$root"/{dev/pts,dev/shm,old}
}

# build_package IMPRINT REVISION DESTINATION
build_package() {
  local package
  package=$(REVISION=$2 CARGO_TARGET_DIR=$work "$ROOT/node/deploy/scripts/debian-package.sh" "$1") && mv "$package" "$3"
}

# boot NAME: its only network is loopback.
boot() {
  # shellcheck disable=SC2016 # the inner shell's argument
  "$ROOT/cluster-tests/scripts/isolated.sh" unshare --pid --mount --kill-child sh -ec '
    cd "$1"
    mount --rbind /sys sys
    mount -t proc proc proc
    mount --bind -o ro proc/sys proc/sys
    pivot_root . old
    umount --lazy old
    exec env -i container=other setpriv --bounding-set -sys_module,-sys_time,-sys_boot /lib/systemd/systemd --unit basic.target
  ' boot "$work/machines/$1/root" </dev/null >"$work/$1.log" 2>&1 &
  until_true "$WAIT_SECONDS" has_booted "$1" || { cat "$work/$1.log"; return 1; }
  on "$1" systemctl start systemd-journald
}

has_booted() {
  local process
  for process in $(pgrep -x systemd); do
    [[ ! /proc/$process/root -ef $work/machines/$1/root ]] || init[$1]=$process
  done
  [[ ${init[$1]-} ]] && on "$1" systemctl is-active basic.target
}

# on NAME COMMAND...: as root, in root's home directory.
on() {
  timeout -k 5 "$WAIT_SECONDS" nsenter --target "${init[$1]-}" --pid --mount --net --uts \
    env -i -C /root HOME=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin "${@:2}" </dev/null
}

# For the end of a test. The machines stop with isolated.sh.
remove_machines() { umount --lazy "$work/machines" || true; }
