#!/usr/bin/env bash
# Runs nodes, clients and links on a network with only IPv6, under isolated.sh. Each node has a network namespace. Needs root.
#
# usage: ipv6-test.sh IMPRINT
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/checks.sh"

SEEDS='[fd00::1]:7461,node2:7461,node3:7461'
WAIT_SECONDS=120

main() {
  work=$(mktemp -d)
  trap finish EXIT
  cd "$work"
  unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
  make_network
  development
  cluster
  links
}

# No namespace has 127.0.0.1. Node 2 has an IPv4 network that leads nowhere, as a container engine adds one.
make_network() {
  local id
  mount -t tmpfs tmpfs /run
  printf 'fd00::%d node%d\n' 2 2 3 3 >hosts
  mount --bind hosts /etc/hosts
  ip address delete 127.0.0.1/8 dev lo
  ip link add switch type bridge mcast_snooping 0
  ip address add fd00::100/64 dev switch nodad
  ip link set switch up
  for id in 1 2 3; do
    ip netns add "node$id"
    ip link add "port$id" master switch up type veth peer name eth0 netns "node$id"
    ip -n "node$id" -batch - <<END
link set lo up
address delete 127.0.0.1/8 dev lo
address add fd00::$id/64 dev eth0 nodad
link set eth0 up
END
  done
  ip -n node2 address add 192.0.2.2/24 dev eth0
}

imprint() { timeout -k 5 "$WAIT_SECONDS" "$IMPRINT" --timeout "$WAIT_SECONDS" "$@"; }

# start NAME COMMAND...: in the background, with a log.
start() { "${@:2}" >"$1.log" 2>&1 </dev/null & }

stop_last() { kill $! && wait $!; }

is_ready() { until_true "$WAIT_SECONDS" grep -q '^try: ' "$1.log"; }

development() {
  start loopback "$IMPRINT" dev --data loopback
  check "dev starts without 127.0.0.1" is_ready loopback
  check "it serves on ::1" imprint --server '[::1]' topic create hello
  stop_last
  start ipv4 ip netns exec node2 "$IMPRINT" dev --data ipv4 --nodes 1 --advertise-host 192.0.2.2
  check "dev starts with an IPv4 address" is_ready ipv4
  check "it listens on that address and on loopback" listens_on 7460 '192.0.2.2:7460 [::1]:7460'
  check "so does its Kafka port" listens_on 9092 '192.0.2.2:9092 [::1]:9092'
  stop_last
  start nat ip netns exec node2 "$IMPRINT" dev --data nat --nodes 1 --advertise-host 198.51.100.1
  check "dev starts with the address of a NAT" is_ready nat
  check "it listens on all of IPv4, and not on IPv6" listens_on 7460 0.0.0.0:7460
  stop_last
}

# listens_on PORT ADDRESSES: in node 2's namespace.
listens_on() { [[ $(ip netns exec node2 ss -Hltn "sport = $1" | awk '{ print $4 }' | LC_ALL=C sort | xargs) == "$2" ]]; }

# node ID HOST KAFKA_HOST FLAG...: advertises HOST, and listens for Kafka and the registry on KAFKA_HOST.
node() {
  start "node$1" ip netns exec "node$1" "$IMPRINT" serve --node-id "$1" --data-dir "node$1" --seeds "$SEEDS" \
    --advertise-client "$2:7460" --advertise-peer "$2:7461" --set "kafka.listeners=$3:9092@$2:9092" --set "listen.registry=$3:8081" \
    --set "tls.cert=certs/node-$1.crt" --set "tls.key=certs/node-$1.key" --set tls.ca=certs/ca.crt --set storage.disk_reserve=0 \
    --set auth.required=false "${@:4}"
}

admin() { imprint --server '[fd00::1]' --tls-ca certs/ca.crt "$@"; }

# It starts from a name, since librdkafka 2.0 would look for an address in the certificate with its brackets.
kafka() { timeout "$WAIT_SECONDS" kcat -b node2:9092 -X security.protocol=SSL -X ssl.ca.location=certs/ca.crt "$@"; }

get() { curl -fsS --max-time "$WAIT_SECONDS" --cacert certs/ca.crt -H 'Imprint-Console: 1' "https://$1"; }

has_numbers() { "$@" | sort -n | cmp - <(seq 100); }

cluster() {
  local id
  check "certificates name IPv6 addresses" imprint tls init certs --node 1=fd00::1 --node 2=node2,fd00::2 --node '3=node3,[fd00::3]'
  node 1 '[fd00::1]' 0.0.0.0
  node 2 node2 0.0.0.0
  node 3 node3 '[::]' --listen-client '[::]:7460' --listen-peer '[::]:7461'
  check "a cluster forms from an address and names" admin cluster wait-ready
  check "node 2 listens only where it advertises" listens_on 7461 '[::1]:7461 [fd00::2]:7461'
  check "a topic is created" admin topic create numbers -p 3
  check "Kafka's metadata has an address without brackets" prints '"name":"fd00::1:9092"' kafka -L -J
  check "a Kafka client produces" kafka -P -t numbers -X sticky.partitioning.linger.ms=0 -l <(seq 100)
  check "a Kafka group consumes" has_numbers kafka -G readers -o beginning -e -q numbers
  check "the command line consumes" has_numbers admin consume numbers --exit-at-end
  for id in 1 2 3; do
    check "node $id serves metrics" prints 'imprint_ready 1' get "[fd00::$id]:7462/metrics"
    check "node $id serves the console" prints numbers get "[fd00::$id]:7462/console/api/cluster"
    check "node $id serves the registry" prints '[]' get "[fd00::$id]:8081/subjects"
  done
}

links() {
  start source "$IMPRINT" dev --data source --nodes 1 --advertise-host source
  check "dev starts before its name resolves" is_ready source
  echo 'fd00::100 source' >>hosts
  check "it serves on IPv6" imprint --server source topic create kafka native
  check "a Kafka client reaches it" timeout "$WAIT_SECONDS" kcat -b source -P -t kafka -l <(seq 100)
  check "the command line reaches it" imprint --server source produce native < <(seq 100)
  check "a link reads Kafka's protocol" admin mirror create old --kafka '[fd00::100]:9092' --topics kafka
  check "a link reads Imprint's" admin mirror create main --imprint '[fd00::100]:7460' --topics native
  check "both have copied" until_true "$WAIT_SECONDS" has_copies
}

has_copies() { has_numbers admin consume kafka --exit-at-end && has_numbers admin consume native --exit-at-end; }

finish() {
  ((failed == 0)) || tail -n 15 ./*.log >&2
  # The nodes would write into the directory while it is removed.
  { jobs -pr | xargs -r kill -KILL && wait; } 2>/dev/null || true
  summarize
}

IMPRINT=$(realpath "${1:?usage: ipv6-test.sh IMPRINT}")
if [[ ${ISOLATED-} ]]; then
  main
elif [[ ! -e /proc/net/if_inet6 ]]; then
  die "this kernel has no IPv6"
else
  { have kcat && have curl; } || install_packages kcat curl
  "$ROOT/cluster-tests/scripts/isolated.sh" "$0" "$IMPRINT"
fi
