# Functions for the tests of backups.
set -o pipefail
trap 'echo "failed: $BASH_COMMAND" >&2' ERR

# Later commands go to the local cluster of this name.
use() { export ISX_DEV_DIR=$HOME/dev/$1 ISX_CONFIG=$HOME/$1.toml; }
new_cluster() { use "$1"; isxctl dev up --nodes "$2" > /dev/null || [ $? = 7 ]; await serving; }
# Prints campaigns with about 200 bytes each, under keys that spread over the first shards.
campaigns() {
    awk -v count="$1" 'BEGIN { for (n = 0; n < count; n++) {
        printf "{\"key\":\"%c-%07d\",\"document\":{\"name\":\"campaign %d\",\"budget\":%d,\"note\":\"", 97 + n % 26, n, n, n % 1000
        for (word = 0; word < 20; word++) printf "w%d ", rand() * 100000
        print "\"}}"
    } }'
}
fill() { campaigns "$1" > campaigns.jsonl; isxctl campaign import campaigns.jsonl -q --timeout 60s > /dev/null; }
contents() { isxctl campaign export -q --timeout 60s | cksum; }
delete_all() {
    isxctl campaign export -q --timeout 60s | cut -d, -f1 | sed 's/$/,"op":"delete","service":"campaign"}/' > deletes.jsonl
    isxctl batch -f deletes.jsonl -q --timeout 60s > /dev/null
}
# `follow ARGUMENTS...` starts a collector, and waits until it has a cut. Its id is in collector.pid.
follow() {
    : > collector.log
    isxctl backup follow "$@" >> collector.log 2>&1 &
    echo $! > collector.pid
    await 'grep -q "^following" collector.log || { kill -0 $(cat collector.pid) || { cat collector.log >&2; exit 1; }; false; }'
}
# `stop NAME [SIGNAL]` ends the process in NAME.pid. A zombie counts as ended.
stop() { local pid; pid=$(cat "$1.pid"); kill "-${2:-TERM}" "$pid"; wait "$pid" 2> /dev/null || true; await "! grep -qs '^State:.[^Z]' /proc/$pid/status"; }
# Kills the recovery in recover.pid while it loads. It is suspended during each health check, which can take longer than the whole load.
kill_loading_recovery() {
    local pid; pid=$(cat recover.pid)
    until grep -qs 'MAY BE LOST' recover.log; do sleep 0.005; done
    until kill -STOP "$pid"; finding RESTORE_UNFINISHED; do kill -CONT "$pid"; sleep 0.01; done
    stop recover KILL
}
# Prints the next whole second, once it has passed.
next_second() { local next=$(($(date +%s) + 1)); await '(($(date +%s%3N) > next * 1000 + 50))'; date -u -d "@$next" +%FT%TZ; }
holders() { isxctl shard list -o plain --columns replicas --filter "SHARD=$1" | grep -oE 'n[0-9]'; }
# `place SHARD NODE...` moves the replicas of a shard to these nodes.
place() {
    local shard=$1 node; shift
    # Between two moves a zone can have two replicas, and the planner may then move the one that was just placed.
    until [ "$(holders "$shard" | sort)" = "$(printf '%s\n' "$@" | sort)" ]; do
        for node in "$@"; do
            holders "$shard" | grep -x "$node" > /dev/null ||
                isxctl shard move "$shard" --to "$node" --from "$(holders "$shard" | grep -vxF "$(printf '%s\n' "$@")" | sed -n 1p)" --yes --timeout 60s
            await "holders $shard | grep -x $node && ((\$(holders $shard | wc -l) == $#))"
        done
    done
}
