# Functions that store what feature level 3 added. The caller defines `await`, and exports $GATEWAY and $TOKEN unless it has a context
# with gateways. The workers need `.ci/clients build`. Their process ids are in $workers.

create_level_3() {
    isxctl service create desk --replicas 1 --cuts d-2 --schema "$REPO"/tests/compat/inputs/desk.toml
    isxctl service set desk --keep-history 3660d --history-max 1GiB --yes
    isxctl quota set --service desk --size 1GiB
    cp "$REPO"/tests/compat/inputs/workflows.* .
    mkdir node_modules
    ln -s "$REPO"/clients/typescript node_modules/isx-client
    for prefix in py ts; do
        for name in trip leg; do
            printf 'service = "%s"\nworkflow.keep = "366d"\n' $prefix-$name > workflow.toml
            isxctl service create $prefix-$name --replicas 1 --cuts d --schema workflow.toml
        done
    done
    isxctl entity wallet put fares --data '{}'
    PHASE=released "$REPO"/target/clients/bin/python3 workflows.py >&2 3>&- &
    workers=$!
    PHASE=released node workflows.mjs >&2 3>&- &
    workers+=" $!"
}

# Writes under keys that end in $1.
fill_level_3() {
    isxctl user create clerk-$1 --role writer
    isxctl quota set --user clerk-$1 --rate 500
    isxctl token create --http --user clerk-$1 --ttl 30d > /dev/null
    for key in d erased; do
        isxctl entity desk put $key-$1 --data '{"room":"a","seats":1}'
        isxctl entity desk patch $key-$1 --set seats=2
        isxctl entity desk delete $key-$1 --yes
        isxctl entity desk put $key-$1 --data '{"room":"b","seats":3}'
    done
    isxctl entity desk history erased-$1 --erase --yes
    # The cancelled call leaves a placeholder between the other two.
    for n in 5 6 7; do isxctl entity desk call d-$1 book --data '{}' --no-wait --request-id r-00000000000000000000000$n${1}0; done
    isxctl entity desk cancel d-$1 r-000000000000000000000006${1}0
    await "isxctl entity desk list --where room=b -o name | grep -x d-$1"
}

# Starts these runs in both packages, and returns when each waits for what its key says.
open_runs() {
    local prefix key
    for key; do for prefix in py ts; do isxctl workflow start $prefix-trip $key --data "\"$key\""; done; done
    for key; do
        for prefix in py ts; do
            case $key in
                signal | cancel) await "isxctl entity $prefix-trip get $key | grep 'signal approve'" ;;
                timer) await "isxctl entity $prefix-trip get $key | grep 'waiting.*sleep'" ;;
                child) await "isxctl entity $prefix-leg get leg | grep 'signal arrive'" ;;
                step) await "[ -s $prefix-step-key ]" ;;
            esac
        done
    done
}
