# shellcheck shell=sh
# Delays SIGTERM for up to $1 seconds, until the others can do without this node. Kubernetes knows only whether a pod is ready, not
# whether its replicas have caught up, and a rolling update goes on while a pod with a lower number is down.

# With fewer than three nodes they never can.
case $(imprint member list --timeout 5s | grep -c '^ *[0-9]') in 1 | 2) exit 0 ;; esac
end=$(($(date +%s) + $1))
# An image before 0.1.9 lacks the flag.
offline=$(imprint member can-stop --help | grep -o -m1 -e --allow-offline)
until imprint member can-stop "$IMPRINT_NODE_ID" --wait ${offline:+"--allow-offline"} --timeout 5s; do
  [ "$(date +%s)" -lt "$end" ] || exit 1
  # It has lost the majority already, as when all pods are deleted.
  imprint cluster wait-ready --local --timeout 10s || exit 0
done
