# format-2.tar.gz is an encrypted continuous backup. Its rounds create, change and delete entities, and create a hashed service with an index.
# `record` made it in an empty cluster. Never record it again: add a file for a new format.
archive=$REPO/tests/compat/backups/format-2.tar.gz

record() {
    printf '%064d\n' 2 > key
    isxctl campaign put kept --data '{"n":1}'
    isxctl campaign put changed --data '{"n":1}'
    follow --to pinned --key-file key
    isxctl campaign put changed --data '{"n":2}'
    isxctl campaign put deleted --data '{"n":3}'
    next_second > middle
    stop collector
    isxctl backup follow --to pinned --key-file key --once
    follow --to pinned --key-file key
    isxctl campaign delete deleted --yes
    printf 'service = "account"\nfields.owner = { type = "string", index = true }\n' > account.toml
    isxctl service create account --key-order hashed --presplit 2 --replicas 1 --schema account.toml
    await 'isxctl entity account put a-1 --data {} && isxctl entity account list --where owner=none'
    isxctl entity account put a-1 --data '{"owner":"ada"}'
    await delivered
    stop collector
    isxctl backup follow --to pinned --key-file key --once
    tar --create --gzip --owner=0 --group=0 --numeric-owner --file "$archive" pinned middle key
}

documents() { isxctl entity "$1" export | sed -E 's/.*"key":"([a-z0-9-]+)".*"n":([0-9]).*/\1=\2/' | xargs; }

check() {
    tar --extract --file "$archive"
    says 'continuous backup up to' isxctl backup verify --from pinned --key-file key
    isxctl restore run --from pinned --key-file key --yes
    [ "$(documents campaign)" = 'changed=2 kept=1' ]
    await 'isxctl entity account list --where owner=ada -o name | grep -x a-1'
    isxctl restore run --from pinned --key-file key --at "$(cat middle)" --service campaign --as earlier --yes \
        --cluster "$(isxctl backup list --from pinned --key-file key -o plain --columns CLUSTER | sed -n 1p)"
    [ "$(documents earlier)" = 'changed=2 deleted=3 kept=1' ]
}
