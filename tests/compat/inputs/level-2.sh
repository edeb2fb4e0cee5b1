# Functions that store what feature level 2 added. The caller defines `await`, and `work`, which posts to /v1/_work.

create_level_2() {
    for service in order till wallet team member; do isxctl service create $service --replicas 1 --presplit 1; done
    isxctl schema apply --yes -f"$REPO"/tests/compat/inputs/{order,till,wallet,team,member}.toml
    await 'isxctl entity wallet put probe --data {} && isxctl entity wallet get probe | grep balance'
    isxctl service set team --reclaim-after 7d --yes
}

member() { grep -oE "\"$1\":(\"[^\"]*\"|[0-9]+)" <<< "$task" | head -1; }
# `handle HANDLER MEMBERS` waits for a task, and answers its first message with these members.
handle() {
    local task=
    until [[ $task == *'"entity"'* ]]; do task=$(work '{"handlers":["'$1'"],"waitSeconds":2}'); done
    work '{"results":[{'"$(member entity),$(member version)"',"messages":[{'"$(member id),$(member attempt),$2"'}]}]}'
}
call() { isxctl entity order call "$1" "$2" --data "$3" --no-wait "${@:4}"; }

# Writes under keys that end in $1. Waiting messages come last, so that `handle` gets no other task.
fill_level_2() {
    isxctl entity order put done-$1 --data '{}'
    call done-$1 notify '{}' --request-id r-000000000000000000000002${1}0
    handle order.notify '"commit":{"patch":{"paid":5}},"reply":{"total":0.10}'
    call done-$1 notify '{}' --request-id r-000000000000000000000003${1}0
    handle order.notify '"refuse":"no funds"'
    call done-$1 notify '{"to":"nobody"}'
    handle order.notify '"error":"no address"'

    isxctl entity order put timed-$1 --data '{"ends_at":"2999-01-01T00:00:00Z"}'
    isxctl entity order commit timed-$1 --data '{"timers":[{"name":"remind","action":"pay","data":{"amount":1},"afterSeconds":86400},
        {"name":"later","action":"notify","at":"2998-01-01T00:00:00Z"}]}'
    isxctl entity wallet put w-$1 --data '{"balance":10,"tags":["x","y"],"owner":{"city":"Ulm"},"since":"2024-02-29T12:00:00+01:00"}'
    await "isxctl entity wallet timers w-$1 -o json | grep '\"nextAt\": \"'"
    isxctl entity team put t-$1 --wait children --data '{"note":1,"members":[{"key":"m-'$1'"}]}'

    isxctl user create scoped-$1 --role writer --scope order/done- --scope wallet
    isxctl token create --http --user scoped-$1 > /dev/null
    isxctl token create --name host-$1 > /dev/null
    isxctl cert issue scoped-$1 --out revoked-$1
    isxctl cert revoke revoked-$1/scoped-$1.pem --yes
    isxctl user create removed-$1 --role viewer
    isxctl user remove removed-$1 --confirm removed-$1

    # Each inbox holds a call, a fired timer, a message, and a declarative message behind that.
    isxctl entity order put o-$1 --data '{"paid":0}'
    call o-$1 pay '{"amount":5}' --request-id r-000000000000000000000004${1}0
    isxctl entity order patch o-$1 --set ends_at=2020-01-01T00:00:00Z
    await "isxctl entity order inbox o-$1 -o json | grep '\"end\"'"
    for action in ship close; do isxctl entity wallet send w-$1 --to order/o-$1 --action $action; done
    await "isxctl entity order inbox o-$1 -o json | grep '\"close\"'"
}
