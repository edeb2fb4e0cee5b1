# Repairs, reused names and cancelled messages. Each step needs `bank`.
account() { isxctl entity account "$@"; }
order() { isxctl entity order "$@"; }
has() { says "\"$2\":$3[,}]" isxctl entity "${1%/*}" get "${1#*/}" -o plain; }
transfer() {
    account commit "$1" --data '{"ops":[{"op":"dec","path":"balance","value":30}],"send":[{"to":"account/'"$2"'","action":"deposit","data":{"amount":30}}]}' "${@:3}"
}
restore() { isxctl restore run --from backups --yes "$@"; }

bank() {
    cat > account.toml <<'END'
service = "account"
fields.balance = { type = "integer", min = 0, default = 0 }
fields.fees = { type = "integer", default = 0 }
fields.stock = { type = "integer", default = 100 }
pool.stock = {}
child_relation.orders.service = "order"
compensation = [{ call = "deposit", to = "account", ops = [{ op = "inc", path = "balance", param = "amount" }] }]
accept = [
    { call = "deposit", from = "account", ops = [{ op = "inc", path = "balance", param = "amount" }] },
    { call = "fee", from = "order", ops = [{ op = "inc", path = "fees", value = 1 }] },
]
END
    cat > order.toml <<'END'
service = "order"
fields.status.type = "string"
fields.due.type = "timestamp"
parent_relation.account.service = "account"
timer.late.at = "due"
handler.late = {}
handler.tick = {}
action = [{ name = "fee", on = ["put", "patch"], when = { field = "status", changed = true, equals = "held" }, to = "account", call = "fee" }]
END
    related account order
    user clerk
}

fees() {
    account put f --data '{}'
    order put f --data '{"account":"f","status":"held"}' --wait children
    isxctl backup create --to backups
    order export -q > orders.jsonl
    as clerk entity order patch f --set status=open
    # The services are younger than that.
    says '1 changed' isxctl undo --by clerk --since 1h --service order --yes
    order patch f --set status=open
    order revert f --to 1
    order delete f --yes
    restore --service order --only-missing
    order delete f --yes
    order import orders.jsonl
    await delivered
    has order/f status '"held"'
    has account/f fees 1
}

money() {
    account put a --data '{"balance":100}'; account put b --data '{}'
    isxctl backup create --to backups
    account export -q --prefix a > a.jsonl
    transfer a b --wait children
    account delete a --yes
    fails 10 'account/a .*outside effect' restore --service account --key a
    fails 10 'outside effect' account import a.jsonl
    fails 5 'outside effect' account revert a --to 1
    fails 3 . account get a
    account revert a --to 2
    has account/a balance 70
    fails 3 'no such entities' restore --service account --prefix typo
}

amounts() {
    spend() {
        isxctl activity reserve account/b account/p --resource stock --amount "$2" --deadline 1h
        isxctl activity confirm account/b account/p "$1"
        await delivered
    }
    account put p --data '{}'
    spend 1 20
    account export -q --prefix p > p.jsonl
    spend 2 60
    isxctl backup create --to backups
    account import p.jsonl --force
    says '80 confirmed' isxctl activity ledger --of account/p
    account delete p --yes
    account put p --data '{"balance":1}'
    restore --service account --key p
    says '80 confirmed' isxctl activity ledger --of account/p
}

printed_times() {
    at() { order history "$1" | awk '{ print $2; exit }'; }
    for key in u v w; do as clerk entity order put $key --data '{}'; done
    says '2 deleted' isxctl undo --by clerk --since "$(at u)" --until "$(at v)" --yes
    order get w --at "$(at w)"
}

# The refusal of a deleted account's deposit does not pay its successor.
successors() {
    account put s --data '{"balance":100}'; account put gone --data '{}'
    park account/s account/gone
    transfer s gone
    for key in s gone; do account delete $key --yes; done
    account put s --data '{}'
    isxctl activity unpark account/s account/gone
    await 'isxctl activity list --state parked | grep account/s'
    has account/s balance 0
}

skipped_messages() {
    account put x --data '{"balance":100}'; account put y --data '{}'
    park account/x account/y
    await 'isxctl activity list --parked | grep account/x'
    isxctl activity skip account/x account/y --because 'the merge of park' --confirm account/x
    transfer x y
    isxctl activity skip account/x account/y --because test --confirm account/x
    isxctl activity unpark account/x account/y
    await 'has account/x balance 100'
    has account/y balance 0
}

# No worker runs, so an inbox counts how often timers have fired.
timers_and_retries() {
    fired() { [ "$(order inbox "$1" -o json | grep -c "\"handler\": \"$2\"")" = "$3" ]; }
    add() { http account/r/commit -H "idempotency-key: $1" --json '{"ops":[{"op":"inc","path":"balance","value":1}]}'; }
    order put t --data '{"due":"2020-01-01T00:00:00Z"}'
    await 'fired t late 1'
    isxctl handler skip order --key t --all --yes
    order export -q --prefix t > t.jsonl
    order delete t --yes
    order import t.jsonl
    [ -z "$(order timers t -o name)" ]
    fired t late 0

    account put r --data '{}'
    for n in 1 2 3 4 5 6; do add "order-$n"; done
    order put old --data '{}'
    order commit daily --data '{"put":{},"timers":[{"name":"tick","cron":"@hourly","missed":"all"}]}'
    await 'order timers daily -o json | grep next'
    local start=$(now)
    as clerk entity order delete daily --yes
    isxctl dev time --ahead 3h
    # The cluster's clock selects the changes.
    as clerk entity order put new --data '{}'
    says '^ +1 to delete$' isxctl undo --by clerk --since 1h --dry-run
    isxctl undo --by clerk --since "$start" --yes
    await 'fired daily tick 3'

    add order-7
    says '"repeated":true' add order-1
    # A library made this id in May 2026.
    fails 9 'too old' account patch r --inc balance=1 --request-id r-01n1h9800000000000r3jtbkr8
    has account/r balance 7
}

restored_cluster() {
    for key in buyer shop; do account put $key --data '{}'; done
    account put brief --data '{}' --ttl 8s
    isxctl backup create --to "$HOME/backups"
    isxctl activity reserve account/buyer account/shop --resource stock --amount 1
    await '! account get brief'
    . "$REPO/tests/cluster/backup/prelude.sh"
    new_cluster restored 1
    isxctl restore run --from "$HOME/backups" --yes
    fails 3 . account get brief
    isxctl activity reserve account/buyer account/shop --resource stock --amount 90
    fails 3 . isxctl activity confirm account/buyer account/shop 1
}
