# shellcheck shell=sh
# Makes nodes 1 to REPLICAS the members, before the StatefulSet changes. PEER is a node's address, with %s for its id.

# An upgrade that keeps the size may be the repair of a cluster that is down, so only surplus members may fail it.
if [ "${RUNNING_REPLICAS:-$REPLICAS}" = "$REPLICAS" ]; then
  trap 'exit 0' EXIT
  export IMPRINT_TIMEOUT=5s
fi

peer() { echo "$PEER" | sed "s/%s/$1/"; }
members=$(imprint member list)

for id in $(seq "$REPLICAS"); do
  case $(echo "$members" | awk -v id="$id" '$1 == id { print $2 }') in
    '') imprint member add "$id" "$(peer "$id")" ;;
    leaving) imprint member remove "$id" --cancel ;;
  esac
done

# Members at other addresses are not this chart's.
surplus=$(echo "$members" | awk -v last="$REPLICAS" -v peer="$PEER" '$1 + 0 > last && $6 == sprintf(peer, $1) { print $1 }' | sort -rn)
[ -n "$surplus" ] || exit 0
# Even at the same size, their pods may come from `kubectl scale`. The upgrade deletes those, so it must wait or fail.
trap - EXIT
unset IMPRINT_TIMEOUT
# The cluster would refuse only the removal that goes too far, after the others.
topics=$(imprint topic list)
echo "$topics" | awk -v nodes="$REPLICAS" '
  $3 + 0 > nodes { print "topic " $1 " has " $3 " replicas, more than " nodes " nodes can hold: see imprint topic set-replication"; refused = 1 }
  END { exit refused }'
# All begin to leave at once, so that no replica moves twice.
for id in $surplus; do imprint member remove "$id" --yes; done
# Exit status 3: it has left already.
for id in $surplus; do imprint member remove "$id" --yes --wait || [ $? = 3 ]; done
