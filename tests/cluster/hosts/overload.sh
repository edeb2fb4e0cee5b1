# Legal writes that are costly to apply. They need optimised programs: no leader may change, and no outcome may be unknown.

elections() { cat dev/n*/log | grep -c 'is leader'; }
# `calmly COMMAND...`
calmly() {
    local before began=$SECONDS
    await 'idle && serving'
    before=$(elections)
    "$@"
    await delivered
    [ "$(elections)" = "$before" ] || { echo "$*: a leader has changed" >&2; return 1; }
    echo "$*: $((SECONDS - began)) s"
}

families() {
    local parent
    isxctl service create advertiser
    isxctl schema apply --yes --allow-breaking $(printf -- "-f $REPO/examples/schemas/%s.toml " advertiser campaign profile)
    for parent in $(seq "${PARENTS:-300}"); do
        echo "{\"key\":\"c$parent\",\"document\":{\"name\":\"x\",\"profiles\":[$(seq -f "{\"key\":\"c$parent-%g\"}" -s, 900)]}}"
    done > family.jsonl
    WAIT=600 calmly isxctl campaign import family.jsonl
}

large_increments() {
    local bench="isxctl bench --service cart --workload increment --keys 1"
    isxctl service create cart
    $bench --clients 1 --preload --duration 1s
    echo "{\"lines\":[$(seq -f '{"sku":"s","qty":%g}' -s, 30000)]}" > big.json
    isxctl entity cart put "$(isxctl entity cart list -o name)" -f big.json
    calmly $bench --clients 256 --duration 8s -o json > bench.json
    grep '"unknown": 0' bench.json
}

# `flood METHOD PATH [OPTIONS]` sends the file `body` from 256 clients, which retry as they are told. No attempt may fail or have an unknown outcome.
flood() {
    curl -sK dev/curl --parallel --parallel-immediate --parallel-max 256 --http1.1 --no-progress-meter --retry 600 \
        -X "$1" "${@:3}" --json @body -o 'answer-#1' -w '%{http_code}\n' "https://isx.internal/v1/$2" | sort | uniq -c | tee codes.txt
    grep -qE '^ *256 20[0-2]$' codes.txt
    isxctl metrics --match isx_request_failures_total -o plain --columns VALUE | awk '$1 > 0 { exit 1 }'
}

writes_at_their_limits() {
    isxctl service create wide
    echo "{\"n\":0,\"list\":[$(seq -s, 100000000 100099900)]}" > body
    calmly flood PUT 'wide/k[1-256]'
    echo '{"n":1}' > body
    calmly flood PATCH 'wide/k[1-256]'
    echo "{\"ops\":[$(seq -f '{"op":"inc","path":"n","value":%g}' -s, 1000)]}" > body
    calmly flood POST 'wide/k[1-256]/commit'
    echo "{\"put\":{},\"send\":[$(seq -f '{"to":"wide/r%g","action":"put","data":{}}' -s, 999)]}" > body
    calmly flood POST 'wide/s[1-256]/commit'
    echo "{\"items\":[$(seq -f '{"entity":"wide/b%g","commit":{"put":{}}}' -s, 1000)]}" > body
    calmly flood POST "{$(seq 256 | sed 's|.*|_batch|' | paste -sd,)}"
    : > body
    calmly flood DELETE 'wide/k[1-256]'
    calmly flood DELETE 'campaign/c[1-256]'
}

work_at_its_limits() {
    local data
    printf '%s\n' 'service = "task"' 'fields.budget.type = "integer"' 'pool.budget = {}' 'handler.run = { create = true }' > task.toml
    printf '%s\n' 'service = "review"' '[workflow]' > review.toml
    isxctl service create task --schema task.toml; isxctl service create review --schema review.toml
    isxctl entity task put holder --data '{"budget":1000000}'
    data=$(seq -s, 1000 2600)
    echo "{\"put\":{},\"timers\":[$(seq -f "{\"name\":\"t%g\",\"action\":\"run\",\"afterSeconds\":1,\"data\":{\"d\":[$data]}}" -s, 32)]}" > body
    calmly flood POST 'task/t[1-256]/commit'
    echo '{"holder":"task/holder","resource":"budget","amount":1,"ttlSeconds":2}' > body
    calmly flood POST 'task/t[1-256]/reservations'
    echo "{\"to\":[$(seq -f '"wide/m%g"' -s, 1000)],\"action\":\"put\",\"data\":{}}" > body
    calmly flood POST 'task/t[1-256]/messages'
    echo "{\"d\":[$(seq -s, 10000 53000)]}" > body
    calmly flood POST 'task/c[1-256]/call/run' -H 'prefer: wait=0'
    calmly flood POST 'review/r[1-256]/run'
    calmly flood POST 'review/r[1-256]/run/signals/go'
}
