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

# `increment_under_faults COUNT`
increment_under_faults() {
    settle
    records "$1" '{"n":0}' | isxctl campaign import - -q > /dev/null
    isxctl service set campaign --keep-history 1d --yes
    command isxctl campaign patch --all --inc n=1 --yes --timeout 60s &
    await '[ -n "$(newest_op commit)" ]'
    kill -KILL $!
    local job=$(newest_op commit) part key node
    for part in 1 2 3 4; do
        WAIT=900 await "((\$(member $job changed) > $1 * $part / 8))"
        key=$(printf "c-%0${#1}d" $(($1 * (part + 1) / 8)))
        ((part % 2)) && node=$(leader s-0) || node=$(leader "$(isxctl shard find campaign "$key" -o name)")
        restart "$node"
        await serving
        await "isxctl shard split \$(isxctl shard find campaign $key -o name) --at $key --yes"
    done
    time says " $1 changed" isxctl op watch "$job"
    matching 'n = 1' "$1"
    time says " $1 changed" isxctl undo --job "$job" --yes
    matching 'n = 0' "$1"
}
