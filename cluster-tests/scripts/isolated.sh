#!/usr/bin/env bash
# Runs a command that manages a machine, such as a kubelet or systemd, in namespaces and cgroups of its own. Its only network is
# loopback, and the kernel's other settings are read-only. Its processes, mounts and cgroups end with it. Files are shared. Needs root.
#
# usage: isolated.sh COMMAND...      the command finds ISOLATED set
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

main() {
  ((EUID == 0)) || die "needs root"
  { have catatonit && have ip; } || install_packages catatonit iproute2
  cgroups=()
  trap clean_up EXIT
  trap 'exit 130' INT TERM
  make_cgroups
  # When the first process of a PID namespace ends, the kernel kills the others, and the mounts and links go with them.
  ISOLATED=1 unshare --net --mount --uts --ipc --pid --kill-child --mount-proc catatonit -- \
    bash -euc "$(declare -p cgroups && declare -f enter inside has_cgroup_v2 hierarchies)"'; enter "$@"' isolated "$@" &
  wait $!
}

has_cgroup_v2() { [[ -e /sys/fs/cgroup/cgroup.controllers ]]; }

# The controllers and this process's cgroup, for each hierarchy of version 1.
hierarchies() { sed -n 's/^[1-9][0-9]*:\(.*\):/\1 /p' /proc/self/cgroup; }

make_cgroups() {
  local name=imprint-isolated-$$ controllers own parent
  if has_cgroup_v2; then
    # A cgroup that has processes cannot pass controllers on, so this one is at the top.
    cgroups=("/sys/fs/cgroup/$name")
    mkdir "${cgroups[0]}"
    return
  fi
  while read -r controllers own; do
    parent=/sys/fs/cgroup/${controllers#name=}$own
    mkdir "$parent/$name"
    cgroups+=("$parent/$name")
    [[ $controllers != cpuset ]] || cp "$parent"/cpuset.{cpus,mems} "$parent/$name"
  done < <(hierarchies)
}

clean_up() {
  local code=$? running
  running=$(jobs -pr)
  [[ -z $running ]] || kill -KILL "$running"
  until_true 60 remove_cgroups || { say "could not remove ${cgroups[*]}"; code=1; }
  exit "$code"
}

remove_cgroups() {
  local cgroup
  for cgroup in "${cgroups[@]}"; do
    [[ ! -d $cgroup ]] || find "$cgroup" -depth -type d -delete || return 1
  done
}

enter() {
  local cgroup
  for cgroup in "${cgroups[@]}"; do echo $$ >"$cgroup/cgroup.procs"; done
  exec unshare --cgroup bash -euc "$(declare -f)"'; inside "$@"' isolated "$@"
}

inside() {
  local controllers version=1
  has_cgroup_v2 && version=2
  mount -t sysfs -o ro sysfs /sys
  if ((version == 2)); then
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    mkdir /sys/fs/cgroup/init
    echo $$ >/sys/fs/cgroup/init/cgroup.procs
  else
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while read -r controllers _; do
      mount --mkdir -t cgroup -o "${controllers/name=/none,name=}" cgroup "/sys/fs/cgroup/${controllers#name=}"
    done < <(hierarchies)
  fi
  mount --bind /proc/sys/net /proc/sys/net
  mount --rbind /proc/sys /proc/sys
  mount -o remount,bind,ro /proc/sys
  ip link set lo up
  exec "$@"
}

main "$@"
