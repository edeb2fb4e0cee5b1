# Functions for every script that runs in a sandbox.

# `await CONDITION` waits until a shell line succeeds. The script's time limit ends the wait.
await() { until eval "$1"; do sleep 0.1; done; }
# `finding PATTERN` succeeds if `isxctl health` reports a matching code.
finding() { isxctl health -o name 2> /dev/null | grep -E "$1" > /dev/null; }
# Every node answers, and every shard has a leader and all its replicas.
serving() { local codes; codes=$(isxctl health -o name 2> /dev/null) && ! grep -qE 'NODE_DOWN|SHARD_(NO_|UNDER_|BEHIND)' <<< "$codes"; }
# No operation is running.
idle() { local ops; ops=$(isxctl op list -o name 2> /dev/null) && [ -z "$ops" ]; }
# No message is in flight.
delivered() { [ "$(isxctl activity list --state pending -o name 2> /dev/null || echo unknown)" = "" ]; }
# `park SENDER RECEIVER` parks a pair. An empty merge first opens its session, which closes after five idle seconds.
park() { await "isxctl entity ${1%/*} send ${1#*/} --to $2 --action merge --data {} --wait children && isxctl activity park $1 $2 --because test"; }
# Stops the rebalancer, so that only the test moves leaders and replicas.
settle() { isxctl rebalance auto off --yes --timeout 60s > /dev/null && await 'idle && serving'; }
# `drainable NODE [FLAGS]` waits until a drain has no blocker. After one slow sync on a busy machine, a node may not lead for a while.
drainable() { await "isxctl node drain $* --dry-run &> /dev/null"; }
leader() { isxctl shard list -o plain --columns LEADER --filter SHARD=$1; }
newest_op() { isxctl op list --all -o name --filter KIND=$1 | tail -1; }
# `puts COUNT KEY` writes campaigns. & in the key stands for the number of the write.
puts() { seq $1 | sed "s|.*|{\"op\":\"put\",\"service\":\"campaign\",\"key\":\"$2\",\"document\":{\"name\":\"x\"}}|" | isxctl batch -f - -q --timeout 60s; }
# `fails CODE PATTERN COMMAND...`
fails() {
    local code=0 said
    said=$("${@:3}" 2>&1) || code=$?
    [ $code = "$1" ] && grep -qE -- "$2" <<< "$said" || { echo "${*:3}: exit $code: $said" >&2; return 1; }
}
says() { fails 0 "$@"; }
