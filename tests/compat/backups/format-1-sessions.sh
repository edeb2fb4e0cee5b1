# format-1-sessions.tar.gz is a backup that release 6edffc8 took during transfers between accounts with an index. It has messages that
# are not delivered, messages that are applied and not acknowledged, and sessions at rest.
# `record` made it in an empty cluster of three nodes. Never record it again: add a file for a new format.
archive=$REPO/tests/compat/backups/format-1-sessions.tar.gz

# Each round has one transfer from each of the 20 accounts.
transfer() {
    for round in $(seq "$1"); do
        for from in $(seq 0 19); do
            printf '{"op":"commit","service":"account","key":"a-%d","commit":{"ops":[{"op":"inc","path":"sent","value":1}],' "$from"
            printf '"send":[{"to":"account/a-%d","action":"deposit"}]}}\n' $(((from + 1) % 20))
        done
    done | isxctl batch -f - --parallel 20 > /dev/null
}

# Whether the backup has transfers and index messages on both sides of their receivers' marks.
has_both_kinds() {
    cat pinned/chunks/*/* | zstd -dc | jq -es '
        def key: split("\u0000")[1];
        (map(select(.data.receiving) | {key: "\(.data.receiving.from | key) \(.key)", value: .data.receiving.state.last}) | from_entries) as $marks
        | map(select(.data.message) | .data.message as $m | [($m.to | contains(".by-")), $m.number <= ($marks["\(.key) \($m.to | key)"] // 0)])
        | unique | length == 4'
}

record() {
    isxctl service create account --key-order hashed --presplit 3 --schema - << 'EOF'
service = "account"
fields.sent = { type = "integer", default = 0 }
fields.received = { type = "integer", default = 0, index = true }
accept = [{ call = "deposit", from = "account", ops = [{ op = "inc", path = "received", value = 1 }] }]
EOF
    for n in $(seq 0 19); do isxctl entity account put "a-$n" --data '{}'; done
    until [ -d pinned ] && has_both_kinds; do
        rm -rf pinned
        transfer 20 &
        sleep 0.1
        isxctl backup create --to pinned
        wait
    done
    tar --create --gzip --owner=0 --group=0 --numeric-owner --file "$archive" pinned
}

is_settled() { [ -z "$(isxctl activity list --state pending -o name)" ]; }

each_has_received_what_was_sent() {
    await is_settled
    for from in $(seq 0 19); do
        sent=$(isxctl entity account get "a-$from" -o json | grep '"sent"' | tr -cd 0-9)
        await "isxctl entity account list --where received=$sent -o name | grep -x a-$(((from + 1) % 20))"
    done
    isxctl index verify account.by-received
}

check() {
    tar --extract --file "$archive"
    isxctl restore run --from pinned --yes
    each_has_received_what_was_sent
    transfer 2
    each_has_received_what_was_sent
}
