#!/usr/bin/env bash
# Runs every command of docs/production.md as it stands there, on an admin machine and three nodes of machines.sh, and checks the
# results with kcat and Prometheus. The machines have ssh, and an apt repository with the packages that the page installs. Needs root.
#
# usage: production-test.sh IMPRINT [EARLIER]     the upgrade starts from the binary EARLIER (default: from IMPRINT too)
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/machines.sh"

PAGE=$ROOT/docs/production.md
NODES=(node1 node2 node3)
REPOSITORY=$CACHE/production-packages
# The alert for a node that is down takes nearly three minutes.
WAIT_SECONDS=300

main() {
  work=$(mktemp -d)
  trap finish EXIT
  check "four machines start" make_machines
  check "the pager listens" start_pager
  check "two packages are built" build
  start_cluster
  set_up_alerts
  protect
  back_up
  drill
  check "no alert fires, or waits to" await_query 'absent(ALERTS)'
  upgrade
  lose_a_topic
  lose_the_cluster
  lose_a_node
  check "every block of the page has run" diff <(sed -n 's/^ *```sh *//p' "$PAGE" | sort) <(sort -u "$work/blocks")
}

make_machines() {
  local name address=1
  ip link add switch up type bridge && ip address add 192.0.2.100/24 dev switch || return 1
  ssh-keygen -q -t ed25519 -N '' -f "$work/key" || return 1
  for name in "${NODES[@]}" admin; do
    make_machine "$name" && prepare "$name" && boot "$name" && connect "$name" $((address++)) || return 1
  done
  for name in "${NODES[@]}"; do
    on "$name" sh -ec 'apt-get update; apt-get install -y --no-install-recommends openssh-server; systemctl start ssh' &&
      new_volume "$name" || return 1
  done
}

# Replaces this machine's names, package sources and ssh settings, and what a container image does to keep services and manuals out.
prepare() {
  local root=$work/machines/$1/root
  chroot "$root" bash -c 'rm -rf /etc/{hosts,resolv.conf,prometheus,ssh/ssh_host_*,ssh/ssh*_config.d/*,dpkg/dpkg.cfg.d/*} /srv/{backups,drill} \
    /etc/apt/{sources.list.d,apt.conf.d}/* /var/lib/{prometheus,apt/lists/*} /var/lib/man-db/auto-update /usr/sbin/policy-rc.d' &&
    printf '%s\n' '127.0.0.1 localhost' 192.0.2.{'1 node1','2 node2','3 node3','4 admin','100 pager.example.com'} >"$root/etc/hosts" &&
    echo 'deb [trusted=yes] file:/repository ./' >"$root/etc/apt/sources.list" &&
    mount --mkdir --bind -o ro "$REPOSITORY" "$root/repository" &&
    install -D -m 600 "$work/key" "$root/root/.ssh/id_ed25519" &&
    cp "$work/key.pub" "$root/root/.ssh/authorized_keys" &&
    echo 'StrictHostKeyChecking accept-new' >"$root/root/.ssh/config"
}

# connect NAME NUMBER
connect() {
  ip link add "$1" master switch up type veth peer name eth0 netns "${init[$1]}" &&
    on "$1" sh -ec "hostname $1; ip address add 192.0.2.$2/24 dev eth0; ip link set eth0 up"
}

# As a new file system is: it belongs to root, and has lost+found.
new_volume() { on "$1" sh -ec 'mount --mkdir -t tmpfs -o mode=755 tmpfs /var/lib/imprint; mkdir -m 700 /var/lib/imprint/lost+found'; }

# Writes each notification to $work/paged.
start_pager() {
  python3 -u -c '
from http.server import BaseHTTPRequestHandler, HTTPServer
class Pager(BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers["Content-Length"])).decode())
        self.send_response(200)
        self.end_headers()
HTTPServer(("", 80), Pager).serve_forever()' >"$work/paged" 2>"$work/pager.log" </dev/null &
  until_true "$WAIT_SECONDS" prints :80 ss -Hltn
}

build() {
  local home=$work/machines/admin/root/root
  mkdir "$home/new" && build_package "$EARLIER" 1 "$home" && build_package "$IMPRINT" 2 "$home/new"
}

# page NAME...: runs these blocks on the admin machine.
page() {
  local name commands
  for name; do
    echo "$name" >>"$work/blocks"
    commands=$(blocks "$PAGE" "$name") && admin bash -euo pipefail -c "$commands" || return 1
  done
}

admin() { on admin "$@"; }

imprint() { admin imprint "$@"; }

# With the application's settings from the page.
kafka() { admin kcat -F billing.conf "$@"; }

# produce FIRST LAST
produce() { admin sh -ec "seq $1 $2 | kcat -F billing.conf -P -t orders -X enable.idempotence=true -X sticky.partitioning.linger.ms=0"; }

# has_messages LAST [FLAG...]: the topic holds the page's message and each number up to LAST, once.
has_messages() { kafka -C -t orders -e -q "${@:2}" | sort -n | cmp - <(echo hello; seq "$1"); }

# group_reads FIRST LAST [FLAG...]: what is left for the consumer group.
group_reads() { kafka "${@:3}" -G billing -X auto.offset.reset=earliest -e -q orders | sort -n | cmp - <(seq "$1" "$2"); }

query() { admin promtool query instant http://127.0.0.1:9090 "$1"; }

# await_query EXPRESSION: until it has a result.
await_query() { slowly prints '=>' query "$1"; }

await_page() { slowly grep -F "\"alertname\":\"$1\"" "$work/paged"; }

# slowly COMMAND...: waits for what takes seconds or minutes.
slowly() { until_true "$WAIT_SECONDS" or_pause "$@" || "$@"; }

or_pause() { "$@" || ! sleep 2; }

start_cluster() {
  check "the package is installed" page install
  check "the nodes are configured" page configure listener
  check "they start with TLS" page certificates start
  check "the administrator logs in" page login
  check "the application gets a user" page users
  check "its client produces and consumes" prints hello page client
  check "Kafka's metadata names three brokers" prints '"brokers":[{"id":1,"name":"node1:9092"},{"id":2,"name":"node2:9092"},{"id":3,"name":"node3:9092"}]' \
    kafka -L -J
  check "a plaintext client is refused" fails_with 'Failed to acquire metadata' admin kcat -b node1:9092 -L -m 2
  check "a client without a login is refused" fails_with 'Failed to acquire metadata' \
    admin kcat -b node2:9092 -X security.protocol=SSL -X ssl.ca.location=certs/ca.crt -L -m 2
  check "a wrong password is refused" fails_with 'SASL authentication error' kafka -X sasl.password=not-the-password -L -m 2
  check "another topic is created" imprint topic create other
  check "the application may not read it" fails_with 'Topic authorization failed' kafka -C -t other -e
  check "the application writes 100 messages" produce 1 100
  check "its group reads them" group_reads 1 100
  check "it writes 100 more" produce 101 200
}

set_up_alerts() {
  check "Prometheus is set up" page prometheus scrape notify
  check "it scrapes three ready nodes" await_query 'count(imprint_ready == 1) == 3'
  check "it listens only on loopback" listens_on_loopback
  check "a test alert is sent" prints '=> 1' page alert
}

listens_on_loopback() { admin ss -Hltnu >"$work/got" && ! grep -v ' 127\.0\.0\.1:' "$work/got"; }

protect() {
  check "retention and protection are set" page retention
  check "the topic cannot be deleted" fails_with protected imprint topic delete orders --yes
  check "its retention cannot be lowered" fails_with protected imprint topic alter orders --set retention_ms=1d
}

back_up() {
  local missing
  missing=$(blocks "$PAGE" backup-alert | sed -n 's/^ *expr: //p')
  check "the alert's condition holds without a backup" await_query "$missing"
  check "backups are scheduled" page backup-user backup backup-alert
  check "the timer runs" prints imprint-backup.service admin systemctl list-timers
  check "the backup is whole" imprint restore /srv/backups/prod --verify
  check "the condition ends" await_query "absent($missing)"
  check "Prometheus has the rule" slowly prints BackupMissing admin curl -fsS http://127.0.0.1:9090/api/v1/rules
}

drill() {
  check "the drill restores the backup" page drill-start drill-restore drill-check
  check "the copy has every message" has_messages 200 -b localhost:9092
  check "its group continues at the committed offsets" group_reads 101 200 -b localhost:9092
  check "a message is written to the copy alone" admin sh -ec 'echo drill | kcat -F billing.conf -b localhost:9092 -P -t orders'
  check "the drill ends" page drill-stop
  check "the cluster's messages are untouched" has_messages 200
  check "so are its offsets" group_reads 101 200
}

# A producer writes until the file `stop` exists, and leaves its last number in `written`, for the later checks too.
upgrade() {
  local writer
  # shellcheck disable=SC2016 # the inner shell's variables
  WAIT_SECONDS=1800 admin bash -ec 'for ((n = 201; ; n++)); do echo $n; [[ ! -e stop ]] || { echo $n >written; break; }; sleep 0.05; done |
    kcat -F billing.conf -P -E -t orders -X enable.idempotence=true -X sticky.partitioning.linger.ms=0' >"$work/writer.log" 2>&1 &
  writer=$!
  check "the upgrade is prepared" prints prepared page upgrade-prepare upgrade-script
  check "a node is left drained" imprint member drain 2
  check "the script stops at the first node" fails_with QUORUM_AT_RISK admin sh -c './roll-out new/imprint_*.deb'
  check "the drain is ended" imprint member undrain 2
  check "the nodes are upgraded" page upgrade
  check "they run the new package" nodes_run 2
  check "the upgrade is rolled back" page rollback
  check "they run the old package" nodes_run 1
  check "they are upgraded again" page upgrade upgrade-finish
  check "they run the new package" nodes_run 2
  check "the logical version is the newest" slowly has_newest_version
  admin touch stop
  check "a Kafka producer wrote throughout" wait "$writer"
  written=$(admin cat written)
  check "each of its messages is there once" has_messages "$written"
  check "the replicas are identical" imprint verify
  check "the cluster is healthy" imprint cluster health
}

# nodes_run REVISION: the process has the file that is installed, not one that was replaced.
nodes_run() {
  local name
  for name in "${NODES[@]}"; do
    prints "$(version)-$1" on "$name" dpkg-query --show imprint || return 1
    # shellcheck disable=SC2016 # for the machine's shell
    on "$name" sh -c 'test "/proc/$(systemctl show -p MainPID --value imprint)/exe" -ef /usr/bin/imprint' || return 1
  done
}

has_newest_version() {
  ! on node1 grep max_version /etc/imprint/imprint.toml &&
    admin bash -eo pipefail -c "imprint cluster features -o json | jq -e '[.nodes[].latest] == [.active_version, .active_version, .active_version]'"
}

lose_a_topic() {
  check "a backup is taken" admin systemctl start imprint-backup
  check "the topic is deleted" admin sh -ec 'imprint topic alter orders --unset protected; imprint topic delete orders --yes'
  check "it is restored" page restore-topic
  check "it has every message" has_messages "$written"
}

lose_the_cluster() {
  check "all nodes lose their data" wipe_nodes
  check "a new cluster starts" page install configure listener start login
  check "it is restored" page restore-cluster
  check "it has every message, for the same login" has_messages "$written"
  check "the group continues at the committed offsets" group_reads 201 "$written"
  check "the topic is protected again" fails_with protected imprint topic delete orders --yes
  check "its own backup is whole" imprint restore /srv/backups/prod --verify
  check "Prometheus scrapes it" await_query "count(imprint_ready == 1 and timestamp(imprint_ready) > $EPOCHSECONDS) == 3"
}

wipe_nodes() {
  local name
  for name in "${NODES[@]}"; do
    on "$name" sh -ec 'dpkg --purge imprint; rm -r /etc/imprint; umount /var/lib/imprint' && new_volume "$name" || return 1
  done
}

lose_a_node() {
  check "the test alert reached the pager" await_page Test
  check "a node stops" on node3 systemctl stop imprint
  check "the application still writes" produce $((written + 1)) $((written + 100))
  check "and reads" has_messages $((written + 100))
  check "the pager hears of the node" await_page ImprintNodeDown
}

finish() {
  local name
  if ((failed > 0)); then
    tail -n 5 "$work"/*.log >&2 || true
    for name in "${!init[@]}"; do on "$name" journalctl -n 15 -u 'imprint*' -u 'prometheus*' >&2 || true; done
  fi
  remove_machines
  summarize
}

# What the page installs, and sshd, with the dependencies that this machine lacks. Installing them here would start services.
download() {
  apt_get install -y --download-only --no-install-recommends -o "Dir::Cache::archives=$REPOSITORY" \
    openssh-server prometheus prometheus-alertmanager prometheus-node-exporter jq kcat
}

make_repository() {
  { have dpkg-scanpackages && have ssh-keygen && have python3 && have curl; } || install_packages dpkg-dev openssh-client python3 curl
  mkdir -p "$REPOSITORY/partial"
  (download) 2>/dev/null || { apt_get update && download; }
  (cd "$REPOSITORY" && quietly sh -c 'dpkg-scanpackages . >Packages')
}

IMPRINT=$(realpath "${1:?usage: production-test.sh IMPRINT [EARLIER]}")
EARLIER=$(realpath "${2:-$1}")
if [[ ${ISOLATED-} ]]; then
  main
else
  make_repository
  run_isolated "$0" "$IMPRINT" "$EARLIER"
fi
