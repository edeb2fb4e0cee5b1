# format-1-handlers.tar.gz is a backup by release 6edffc8 with the records that format-1.tar.gz lacks: inboxes, calls, named timers
# and a broadcast, and with scopes and retention in its catalog. `record` made it in an empty cluster of one node. Never record it again.
. "$REPO/tests/compat/inputs/level-2.sh"
archive=$REPO/tests/compat/backups/format-1-handlers.tar.gz

isxctl() { command isxctl --timeout 60s "$@"; }
work() { curl -fsSK "$ISX_DEV_DIR/curl" --json "$1" https://isx.internal/v1/_work; }
inbox() { isxctl entity order inbox $1 -o plain --columns ID,HANDLER,FROM,FAILURES,ERROR,DATA; }

answers() {
    for service in order wallet team; do isxctl entity $service export -q; done | sed 's/,"saved":.*/}/'
    for key in o-1 done-1; do inbox $key; done
    isxctl entity order reply done-1 r-00000000000000000000000210 -o plain
    fails 5 'no funds' isxctl entity order reply done-1 r-00000000000000000000000310
    for key in timed-1 o-1; do isxctl entity order timers $key -o name; done
    isxctl entity wallet timers w-1 -o name
    isxctl entity wallet list --where owner.city=Ulm -o name
    isxctl user list -o plain --columns name,role,scope
    isxctl service show team | grep -o 'reclaim.*7d'
}

record() {
    create_level_2
    fill_level_2 1
    # A full outbox makes the action go in pages, and holds them back.
    isxctl entity team put large --wait children --data '{"members":[{"key":"a"},{"key":"b"},{"key":"c"}]}'
    await delivered
    isxctl activity park team/large member/a --because test
    for count in 1000 1000 1000 1000 1000 1000 1000 1000 1000 998; do
        isxctl entity team commit large --data "{\"send\":[$(yes '{"to":"member/a","action":"merge","data":{}}' | head -$count | paste -sd,)]}"
    done
    isxctl entity team patch large --set round=7
    isxctl entity team send large --to member/c --action merge
    isxctl backup create --to pinned
    answers > answers
    tar --create --gzip --owner=0 --group=0 --numeric-owner --file "$archive" pinned answers
}

check() {
    tar --extract --file "$archive"
    isxctl backup verify --from pinned
    isxctl restore run --from pinned --yes
    answers | diff answers -
    # The repeated call is not queued again, and the declarative message follows its sender's earlier one.
    call o-1 pay '{"amount":5}' --request-id r-00000000000000000000000410
    handle order.pay '"commit":{"patch":{"paid":5}},"reply":{"total":5}'
    isxctl entity order reply o-1 r-00000000000000000000000410 -o plain | grep '"total":5'
    for handler in end ship; do handle order.$handler '"reply":1'; done
    [ -z "$(inbox o-1)" ]
    isxctl entity order get o-1 | grep closed
    isxctl handler retry order.notify
    handle order.notify '"reply":1'
    [ -z "$(inbox done-1)" ]
    isxctl activity unpark team/large member/a
    for key in a b c; do await "isxctl entity member get $key -o json | grep '\"a\": 7'"; done
}
