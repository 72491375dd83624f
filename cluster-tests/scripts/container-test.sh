#!/usr/bin/env bash
# Runs the test container of docs/kafka.md, and uses it from this machine and from sibling containers.
#
# usage: container-test.sh [IMAGE]     default: imprint:dev
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/checks.sh"

image=${1:-$IMAGE}
# In place of the manual's names, which a reader may be using.
network=imprint-test-$$ broker=imprint-test-broker-$$

recipe() {
  local commands
  commands=$(blocks "$ROOT/docs/kafka.md" container | sed "s/app-test/$network/g; s/broker/$broker/g; s|$IMAGE|$image|") &&
    bash -euxc "$commands"
}

# Copies kcat and its libraries, for an image that has no Kafka client.
copy_kcat() {
  install -D "$(command -v kcat)" "$work/kcat/kcat"
  ldd "$work/kcat/kcat" | awk '$2 == "=>" && $1 !~ /^libc\.so/ { print $3 }' | xargs cp -t "$work/kcat"
}

on_host() { timeout 60 kcat -b 127.0.0.1:29092 -t greetings "$@"; }

in_sibling() {
  docker run --rm -i --network "$network" -v "$work/kcat:/kcat:ro" -e LD_LIBRARY_PATH=/kcat --entrypoint timeout "$image" \
    60 /kcat/kcat -b "$broker:9092" -t greetings "$@"
}

reads_both() { "$@" </dev/null | diff - <(printf 'host\nsibling\n'); }

finish() {
  ((failed == 0)) || docker logs --tail 40 "$broker" || true
  docker rm -fv "$broker" >/dev/null || true
  docker network rm "$network" >/dev/null || true
  summarize
}

have kcat || install_packages kcat
work=$(mktemp -d)
trap finish EXIT
copy_kcat
check "the manual's test container becomes ready" recipe
check "a Kafka client on the machine writes" on_host -P <<<host
check "a Kafka client in a sibling container writes" in_sibling -P <<<sibling
check "the machine reads both messages" reads_both on_host -C -e
check "a consumer group in a sibling container reads both" reads_both in_sibling -G readers -X auto.offset.reset=earliest -e greetings
check "a native client in a sibling container reads both" \
  reads_both docker run --rm --network "$network" "$image" --server "$broker:7460" consume greetings -e
