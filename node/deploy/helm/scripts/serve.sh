# shellcheck shell=sh
# Starts a node.

address() { echo "$EXTERNAL_HOST:$(($1 + EXTERNAL_PORT_STEP * IMPRINT_NODE_ID))"; }
if [ "${EXTERNAL_KAFKA_PORT:-0}" != 0 ]; then
  IMPRINT_KAFKA_LISTENERS="$IMPRINT_KAFKA_LISTENERS,external=0.0.0.0:9094@$(address "$EXTERNAL_KAFKA_PORT")"
fi
if [ "${EXTERNAL_GRPC_PORT:-0}" != 0 ]; then
  IMPRINT_LISTENERS="${IMPRINT_LISTENERS:+$IMPRINT_LISTENERS,}external=0.0.0.0:7463@$(address "$EXTERNAL_GRPC_PORT")"
  export IMPRINT_LISTENERS
fi

# The volume outlives a removed node, whose directory can never rejoin. When the cluster waits for this id to start for the first
# time, a directory that has been a member is such a one.
if [ -e "$IMPRINT_DATA_DIR/formation" ] &&
  imprint member list --server "$SERVICE" --timeout 3s 2>/dev/null | grep -q "^ *$IMPRINT_NODE_ID  *joining .* the node to start"; then
  removed=$(dirname "$IMPRINT_DATA_DIR")/removed-$(date -u +%Y%m%dT%H%M%SZ)
  echo "node $IMPRINT_NODE_ID was removed and added again: its former directory is now $removed" >&2
  mv "$IMPRINT_DATA_DIR" "$removed"
fi
exec imprint serve
