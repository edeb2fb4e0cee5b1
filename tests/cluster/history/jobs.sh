# Bulk changes, and the commands that control jobs.
matching() { [ "$(isxctl campaign count --where "$1")" = "$2" ]; }
member() { isxctl op show "$1" -o json | sed -n "s/^  \"$2\": \"*\([a-z0-9]*\).*/\1/p"; }

bulk_changes() {
    isxctl service set campaign --keep-history 1d
    records 300 '{"status":"active","budget":5}' | sed '0~3 s/active/paused/' | isxctl campaign import - -q > /dev/null
    local zero=(campaign patch --where 'status = paused' --set budget=0) job
    says '100 to change' isxctl "${zero[@]}" --dry-run
    fails 13 'patch 100 entities .* scans 300' isxctl "${zero[@]}"
    fails 2 . isxctl campaign patch c-001 --where 'status = paused' --set budget=0
    fails 2 . isxctl campaign patch --set budget=0
    fails 17 'an operator must follow' isxctl campaign count --where 'status paused'
    matching 'budget = 0' 0
    says '100 changed' isxctl "${zero[@]}" --yes
    matching 'budget = 0' 100
    fails 10 '100 skipped' isxctl campaign patch --all --inc budget=-1 --if 'budget > 0' --yes

    job=$(isxctl campaign patch --all --inc budget=10 --rate 20 --yes --no-wait -o name)
    await '(($(member $job changed) > 0))'
    says paused isxctl op pause "$job"
    says "$job +commit" isxctl op list
    matching 'budget >= 10' "$(member "$job" changed)"
    fails 4 'cancel it first' isxctl undo --job "$job" --yes
    isxctl op pace "$job" --rate 1000
    isxctl op resume "$job"
    says '300 changed' isxctl op watch "$job"
    says "by operator in $job" isxctl campaign history c-001
    isxctl campaign patch c-001 --set status=mine
    says '300 changed' isxctl undo --job "$job" --yes
    says '"status":"mine","budget":4' isxctl campaign get c-001 -o plain

    # A job stays within its user's scope, and ends with its user.
    user team --scope campaign/c-1
    fails 6 scope as team campaign patch --all --set budget=1 --yes
    fails 6 scope as team campaign count
    fails 6 . as team op show "$job"
    job=$(as team campaign delete --prefix c-1 --rate 1 --yes --no-wait -o name)
    isxctl user remove team --confirm team
    fails 5 failed isxctl op watch "$job"

    says '"state":"failed"' http "_jobs/$job"
    says '"count":[0-9]+,"scanned"' http _count --json '{"service":"campaign","where":["budget = 4"]}'
    says '"status":400' http _jobs --json '{"service":"campaign","commit":{"delete":true}}'
    says '"changed":99' http _jobs --json '{"service":"campaign","prefix":"c-0","commit":{"delete":true},"dryRun":true}'
}

# The steps of a bulk increment under faults. The first argument of each is the number of entities.
import_counters() {
    settle
    records "$1" '{"n":0}' | isxctl campaign import - -q > /dev/null
    isxctl service set campaign --keep-history 1d --yes
}

start_increment() {
    command isxctl campaign patch --all --inc n=1 --yes --timeout 60s &
    await '[ -n "$(newest_op commit)" ]'
    kill -KILL $!
}

# Once the job is past so many eighths, kills a leader and splits the shard ahead of the job.
disturb_increment() {
    local job=$(newest_op commit) key=$(printf "c-%0${#1}d" $(($1 * ($2 + 1) / 8))) node
    WAIT=200 await "((\$(member $job changed) > $1 * $2 / 8))"
    (($2 % 2)) && node=$(leader s-0) || node=$(leader "$(isxctl shard find campaign "$key" -o name)")
    restart "$node"
    await serving
    await "isxctl shard split \$(isxctl shard find campaign $key -o name) --at $key --yes"
    [ "$(member "$job" state)" = running ]
}

finish_increment() {
    says " $1 changed" isxctl op watch "$(newest_op commit)"
    matching 'n = 1' "$1"
}

start_undo() { isxctl undo --job "$(newest_op commit)" --yes --no-wait; }

# Waits until the undo is past so many quarters.
follow_undo() { WAIT=200 await "((\$(member $(newest_op undo) changed) >= $1 * $2 / 4))"; }

finish_undo() {
    says " $1 changed" isxctl op watch "$(newest_op undo)"
    matching 'n = 0' "$1"
}
