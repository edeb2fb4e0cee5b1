#!/usr/bin/env bash
# Measures how long a write takes that is sent just after its busy shard's leader was killed: once with isxctl, and once with curl
# through a follower's gateway. Both start at the same moment.
#
#   ISXCTL=target/release/isxctl examples/drills/failover.sh [rounds, default 5]
#
# It starts its own local cluster in a temporary directory, and removes it at the end.
set -euo pipefail
rounds=${1:-5}
isxctl=${ISXCTL:-isxctl}
work=$(mktemp -d)
export ISX_DEV_DIR=$work/dev XDG_STATE_HOME=$work/state ISX_CONFIG=$work/contexts.toml ISX_NO_INPUT=1
load=
cleanup() { [ -z "$load" ] || kill "$load" 2>/dev/null || true; "$isxctl" dev down --wipe --yes >/dev/null 2>&1 || true; rm -rf "$work"; }
trap cleanup EXIT
now_ms() { date +%s%3N; }
# Prints the milliseconds from the kill to the end of a command.
timed() { "$@" >/dev/null; echo $(($(now_ms) - killed)); }

"$isxctl" dev up --nodes 3 --presplit 1 >/dev/null
"$isxctl" --yes cluster set --auto-split false --auto-rebalance false >/dev/null
gateway=$(sed -n '/^\[http\]/,/^\[/s/^listen = "\(.*\)"/\1/p' "$ISX_DEV_DIR/n1/isxd.toml")
"$isxctl" bench --workload put --rate 200 --service campaign --clients 4 --keys 100 --duration 1h >/dev/null 2>&1 &
load=$!
echo "isxctl_ms gateway_ms"
for _ in $(seq "$rounds"); do
  "$isxctl" shard lead s-1 --on n2 --timeout 60s >/dev/null 2>&1
  sleep 1
  kill -9 "$(cat "$ISX_DEV_DIR/n2/pid")"
  killed=$(now_ms)
  timed "$isxctl" campaign put native --data '{}' >"$work/native" &
  http=$(timed curl -sSf --noproxy '*' --cacert "$ISX_DEV_DIR/ca.pem" --cert "$ISX_DEV_DIR/admin.pem" --key "$ISX_DEV_DIR/admin.key" \
    --connect-to "isx.internal:443:$gateway" -X PUT -H 'content-type: application/json' -d '{}' https://isx.internal/v1/campaign/http)
  wait $!
  echo "$(cat "$work/native") $http"
  "$isxctl" dev start n2 >/dev/null
  sleep 2
done
