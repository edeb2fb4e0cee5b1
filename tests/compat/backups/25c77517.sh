# 25c77517.tar.gz has a full and a continuous backup by that release, with retained history, quotas, an index that includes a field,
# cancelled calls, tokens of users, and open runs of both packages. `record` made it in an empty cluster of one node with two lanes.
# Never record it again.
. "$REPO/tests/compat/inputs/level-3.sh"
archive=$REPO/tests/compat/backups/25c77517.tar.gz

isxctl() { command isxctl --timeout 60s "$@"; }
get() { curl -fsSK "$ISX_DEV_DIR/curl" "https://isx.internal/v1/$1"; echo; }

# Prints what the cluster has stored, by the time of the runs with these keys.
answers() {
    for service in desk {py,ts}-{trip,leg}; do isxctl entity $service export -q; done | sed 's/,"saved":.*/}/'
    for key in $(isxctl entity desk list --prefix d- -o name); do
        isxctl entity desk inbox $key -o plain --columns ID,HANDLER,DATA
    done
    for prefix in py ts; do
        for run in "${@/#/trip/}" leg/leg; do get $prefix-$run/run/journal | grep -o '"entries":.*'; done
    done
    get 'desk?where=room=b&indexOnly=true&fields=seats' | grep -o '"document":{[^}]*}'
    isxctl quota list -o plain --columns NAME,LIMIT
    isxctl service show desk | grep -o '3660d'
    isxctl user list -o plain --columns name,role
}

record() {
    isxctl service create wallet --replicas 1 --presplit 1 --schema "$REPO"/tests/compat/inputs/wallet.toml
    await 'isxctl entity wallet put probe --data {} && isxctl entity wallet get probe | grep balance'
    create_level_3
    fill_level_3 1
    open_runs signal child step
    isxctl backup create --to full
    answers signal child step > full.txt
    isxctl backup follow --to continuous --once
    fill_level_3 2
    open_runs cancel timer
    isxctl backup follow --to continuous --once
    answers signal child step cancel timer > continuous.txt
    kill -9 $workers
    tar --create --gzip --owner=0 --group=0 --numeric-owner --file "$archive" full{,.txt} continuous{,.txt}
}

# check KIND RUNS...
check() {
    tar --extract --file "$archive"
    isxctl backup verify --from $1
    isxctl restore run --from $1 --yes
    # A restore adds its outage to each open run.
    answers "${@:2}" | sed -E 's/,"postponed":[0-9]+//' | diff $1.txt -
}
