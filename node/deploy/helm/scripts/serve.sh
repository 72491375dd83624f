# shellcheck shell=sh
# Starts a node.

case ${EXTERNAL_HOST-} in [!\[]*:* | :*) EXTERNAL_HOST=[$EXTERNAL_HOST] ;; esac
address() { echo "$EXTERNAL_HOST:$(($1 + EXTERNAL_PORT_STEP * IMPRINT_NODE_ID))"; }
if [ "${EXTERNAL_KAFKA_PORT:-0}" != 0 ]; then
  IMPRINT_KAFKA_LISTENERS="$IMPRINT_KAFKA_LISTENERS,external=0.0.0.0:9094@$(address "$EXTERNAL_KAFKA_PORT")"
fi
if [ "${EXTERNAL_GRPC_PORT:-0}" != 0 ]; then
  IMPRINT_LISTENERS="${IMPRINT_LISTENERS:+$IMPRINT_LISTENERS,}external=0.0.0.0:7463@$(address "$EXTERNAL_GRPC_PORT")"
  export IMPRINT_LISTENERS
fi

# The node cannot tell by itself: its name may not resolve yet, and some IPv6 networks give a pod an IPv4 route for outgoing traffic.
case $POD_IP in *:*)
  export IMPRINT_LISTEN_CLIENT="${IMPRINT_LISTEN_CLIENT:-[::]:7460}" IMPRINT_LISTEN_PEER="${IMPRINT_LISTEN_PEER:-[::]:7461}"
  for name in IMPRINT_KAFKA_LISTENERS IMPRINT_LISTENERS IMPRINT_LISTEN_REGISTRY; do
    value=$(printenv "$name") || continue
    export "$name=$(echo "$value" | sed -E 's/(^|[=,])0\.0\.0\.0:/\1[::]:/g')"
  done
  ;;
esac
# A pod's name may resolve to only one of its addresses.
export IMPRINT_LISTEN_CLIENT="${IMPRINT_LISTEN_CLIENT:-0.0.0.0:7460}" IMPRINT_LISTEN_PEER="${IMPRINT_LISTEN_PEER:-0.0.0.0:7461}"

# The volume outlives a removed node, whose directory can never rejoin. When the cluster waits for this id to start for the first
# time, a directory that has been a member is such a one.
if [ -e "$IMPRINT_DATA_DIR/formation" ] &&
  imprint member list --server "$SERVICE" --timeout 3s 2>/dev/null | grep -q "^ *$IMPRINT_NODE_ID  *joining .* the node to start"; then
  removed=$(dirname "$IMPRINT_DATA_DIR")/removed-$(date -u +%Y%m%dT%H%M%SZ)
  echo "node $IMPRINT_NODE_ID was removed and added again: its former directory is now $removed" >&2
  mv "$IMPRINT_DATA_DIR" "$removed"
fi
exec imprint serve
