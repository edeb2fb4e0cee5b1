# format-1.tar.gz is an encrypted backup with the records of entities and messages, and what its cluster answered. The key protects nothing.
# `record` made it in an empty cluster of three nodes. Never record it again: add a file for a new format.
SCHEMAS=$REPO/examples/schemas
. "$REPO/tests/compat/data/workload.sh"
archive=$REPO/tests/compat/backups/format-1.tar.gz

repeatable_commit() { isxctl entity plain patch counter --inc n=1 --return --request-id r-00000000000000000000000200; }

answers() {
    for service in advertiser box campaign hashed item plain profile; do
        isxctl entity $service list -o plain --columns key,version
        isxctl entity $service export -q | sed -E 's/"expires":"[^"]*"/"expires":true/; s/,"saved":.*/}/'
    done
    isxctl campaign list --where channel=tv -o name
    isxctl entity plain history k-1 -o plain --columns version
    isxctl activity list --state parked -o plain --columns entity,partner,state,unacked
    isxctl user list -o plain --columns name,role
    isxctl rule list -o name | grep rule-
}

record() {
    create_services
    for n in 1 2 3; do fill $n; done
    merge 2
    isxctl service create hashed --key-order hashed
    isxctl entity hashed put 'ключ "1"' --data $'{ "text":\n"\\u00e9é\\n", "n": 1.0e30 }'
    isxctl user create reader --role viewer
    isxctl entity plain put counter --data '{}'
    repeatable_commit
    isxctl entity plain patch counter --inc n=1
    for n in $(seq 20); do isxctl entity plain send k-3 --to plain/nobody --action ping; done
    isxctl campaign put reset --data '{"name":"reset","budget":9}'
    isxctl campaign commit reset -f - <<< '{"reset":[{"resource":"budget","confirmed":4}]}'
    isxctl entity box put sender-box --wait children --data '{"items":[{"key":"x"},{"key":"y"}]}'
    for item in x y; do isxctl activity park box/sender-box item/$item --because test; done
    isxctl entity box put sender-box --data "{\"size\": 11.$(printf %0300d 0)}"
    await has_no_pending
    printf '%064d\n' 1 > key
    isxctl backup create --to pinned --key-file key
    answers > answers
    tar --create --gzip --owner=0 --group=0 --numeric-owner --file "$archive" pinned key answers
}

check() {
    tar --extract --file "$archive"
    isxctl backup verify --from pinned --key-file key
    isxctl restore run --from pinned --key-file key --yes
    # The time to live of the senders has passed since the backup.
    lasting() { grep -vE '(^|/|"key":")sender-[0-9]'; }
    answers | lasting | diff <(lasting < answers) -
    fails 3 . isxctl entity plain get sender-1
    repeatable_commit | grep '"n": 1'
    repeatable_put 1 | grep ' v1 '
    # A client may still hold a version that the source reached after the backup.
    isxctl entity plain patch counter --inc n=1 --if-version 3
    refused isxctl entity plain patch counter --inc n=1 --if-version 4
    for item in x y; do
        isxctl activity unpark box/sender-box item/$item
        await "isxctl activity show box/sender-box item/$item | grep 'refused.*size'"
    done
    isxctl entity box put w --wait children --data '{"items":[{"key":"w"}]}'
    echo w > acknowledged
    continue_work
}
