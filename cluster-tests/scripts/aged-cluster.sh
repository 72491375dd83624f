#!/usr/bin/env bash
# Fills three Imprint nodes on slow volumes and measures them with an empty page cache, in turns with Apache Kafka. Needs root.
#
# usage: aged-cluster.sh IMPRINT [-shape 300|6|json|1000] [-only Imprint|Kafka|Baseline] [-synced] [-probe] [-scale F] [-rounds N]
#                        [-markdown FILE] [-json FILE] [ROW...]
#
# ROW          control, produce, kill-start, idle, replay, rolling-restart, clean-start or failover; all by default.
# -shape       300 and 6 partitions by default. json is 300 with JSON values, and 1000 has batches of four records, or about 4 KiB.
# -synced      Kafka syncs each write, with flush.messages=1.
# -probe       Times 200 further writes a second beside the producer.
# -rounds      Imprint's failovers and clean starts; 3 by default.
# AGAINST      kafka (the default), none, or the path of another Imprint binary.
# VOLUME_RATE  What a volume reads, and what it writes, in MB/s; 125 by default.
# VOLUME_IOPS  The reads, and the writes, that it takes in a second; no limit by default.
# VOLUME_SIZE  6G by default, which leaves room for -scale 2. The three volumes are sparse files under TMPDIR.
# PORT         The servers use ports PORT+10 to PORT+44; 31600 by default.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

rate=${VOLUME_RATE:-125} iops=${VOLUME_IOPS:-0}
[[ -f ${1-} && -x $1 ]] || die "the first argument must be a release build of imprint"
[[ $rate =~ ^[1-9][0-9]*$ ]] || die "VOLUME_RATE must be a whole number of MB/s, not $rate"
[[ $iops =~ ^(0|[1-9][0-9]*)$ ]] || die "VOLUME_IOPS must be a whole number, not $iops"
((EUID == 0)) || die "needs root, for loop devices"

work=$(mktemp -d)
devices=() v1_groups=() v2_group=

# Version 1 of cgroups charges writeback to the root group, and all else to the process's own. Version 2 cannot limit the root group, but
# charges writeback to the group that wrote.
choose_cgroups() {
  local root=/sys/fs/cgroup
  if [[ -f $root/blkio/blkio.throttle.read_bps_device ]]; then
    v1_groups=("$root/blkio" "$root/blkio$(sed -n 's/^[0-9]*:blkio://p' /proc/self/cgroup)")
  elif grep -qsw io "$root/cgroup.subtree_control" && grep -qw memory "$root/cgroup.subtree_control"; then
    mkdir "$root/imprint-aged-$$"
    v2_group=$root/imprint-aged-$$
  else
    die "needs the blkio cgroup, or io and memory in $root/cgroup.subtree_control"
  fi
}

# limit DEVICE BYTES_PER_SECOND OPERATIONS_PER_SECOND, each 0 for no limit
limit() {
  local number group
  number=$(<"/sys/block/${1#/dev/}/dev")
  for group in "${v1_groups[@]}"; do
    echo "$number $2" >"$group/blkio.throttle.read_bps_device"
    echo "$number $2" >"$group/blkio.throttle.write_bps_device"
    echo "$number $3" >"$group/blkio.throttle.read_iops_device"
    echo "$number $3" >"$group/blkio.throttle.write_iops_device"
  done
  [[ -z $v2_group ]] || echo "$number rbps=${2/#0/max} wbps=${2/#0/max} riops=${3/#0/max} wiops=${3/#0/max}" >"$v2_group/io.max"
}

# set_cache DEVICE MODE
set_cache() { echo "$2" >"/sys/block/${1#/dev/}/queue/write_cache"; }

# Direct I/O keeps the image out of the page cache. Without a write cache, a sync does not flush the disk that all volumes share.
add_volume() {
  local device
  truncate --size "${VOLUME_SIZE:-6G}" "$work/$1.img"
  device=$(losetup --find --show --direct-io=on --sector-size 4096 "$work/$1.img")
  devices+=("$device")
  set_cache "$device" "write through"
  limit "$device" $((rate * 1000000)) "$iops"
}

# A loop device keeps its settings when it is detached. The servers end with kload, but may hold their files a moment longer.
remove_volume() {
  limit "$1" 0 0
  set_cache "$1" "write back"
  if findmnt --source "$1" >/dev/null; then until_true 60 umount "$1" || umount --lazy "$1"; fi
  losetup --detach "$1"
}

clean_up() {
  (($? == 0)) || tail -n 5 "$work"/*.log >&2 2>/dev/null || true
  set +e
  trap '' INT TERM HUP PIPE
  jobs -pr | xargs -r kill -KILL
  wait 2>/dev/null
  for device in "${devices[@]}"; do remove_volume "$device"; done
  [[ -z $v2_group ]] || until_true 30 rmdir "$v2_group"
  until_true 30 rm -rf --one-file-system "$work"
}
trap clean_up EXIT

# Copies, since a build may replace a binary between two starts.
cp "$1" "$work/imprint"
shift
flags=(-imprint "$work/imprint" -dir "$work" -source "$ROOT/cluster-tests" -port "${PORT:-31600}" -volume-rate "$rate" -volume-iops "$iops")
case ${AGAINST:-kafka} in
  kafka) flags+=(-start-kafka) ;;
  none) ;;
  *)
    [[ -f $AGAINST && -x $AGAINST ]] || die "AGAINST must be kafka, none or an imprint binary, not $AGAINST"
    cp "$AGAINST" "$work/baseline"
    flags+=(-baseline "$work/baseline")
    ;;
esac
go build -C "$ROOT/cluster-tests/kload" -buildvcs=false -o "$work/kload" .
cc -std=c23 -O1 -Wall -Wextra -Werror -shared -fPIC -o "$work/slow-syncs.so" "$ROOT/cluster-tests/preload/slow-syncs.c"
choose_cgroups
for n in 1 2 3; do add_volume "$n"; done

(
  [[ -z $v2_group ]] || echo "$BASHPID" >"$v2_group/cgroup.procs"
  exec "$work/kload" "${flags[@]}" -volumes "${devices[*]}" -preload "$work/slow-syncs.so" "$@"
) &
# Unlike a command in the foreground, wait lets a signal end this script at once.
wait $!
