# Each function uses as much of one thing as its argument says, and checks the outcome. `mod.rs` has the limits.

key_bytes() {
    local key=$(text $1)
    isx campaign put $key --data '{"n":1}'
    holds campaign $key '{"n":1}'
    same "$(web campaign/$key)" '{"n":1}'
    same "$(isx campaign list --prefix $key -o name)" $key
}
document_bytes() {
    local key=$(text 512 d)
    object $1 > document
    isx campaign put $key -f document
    web campaign/$key | cmp - document
    isx campaign export --prefix d | isx profile import -
    holds profile $key "$(< document)"
}
document_levels() {
    local document=$(each $1 '{"a":' | tr -d '\n')1$(text $1 '}')
    isx campaign put levels --data "$document"
    isx campaign export --prefix levels | isx profile import -
    holds profile levels "$document"
    isx campaign patch levels --merge - <<< "${document/1/2}"
    holds campaign levels "${document/1/2}"
}
scope_grants() {
    isx user create user$1 --role writer $(each $1 '--scope campaign/&-')
    isx cert issue user$1 --out user$1
    local user=(--cert user$1/user$1.pem --key user$1/user$1.key)
    for n in 1 $1; do web campaign/$n-a "${user[@]}" -X PUT --json {}; done
    fails 22 ISX-1401 web campaign/0-a "${user[@]}"
}

# Only the configuration is made here. The sweep starts such a cluster.
initial() {
    rm -rf initial initial.toml
    ISX_CONFIG=initial.toml isxctl cluster init --name initial --nodes n1=127.0.0.1:1 --out initial "$@"
    isxd check-config --config initial/n1/isxd.toml
}
service_shards() {
    initial --presplit 1
    sed -i "0,/^presplit = 1$/s//presplit = $1/" initial/n1/isxd.toml
    grep "presplit = $1" initial/n1/isxd.toml
    isxd check-config --config initial/n1/isxd.toml
}
all_shards() {
    initial --presplit 8191
    printf '[[bootstrap.services]]\nname = "third"\npresplit = %s\n' $(($1 - 2 * 8191)) >> initial/n1/isxd.toml
    isxd check-config --config initial/n1/isxd.toml
}

commit_bytes() {
    padded $1 '{"put":{"text":"' '"}}' | isx campaign commit bytes -f -
    holds campaign bytes "$(object $(($1 - 8)))"
}
# `path SEGMENTS BYTES`
path() {
    local name=$(text $2)
    local path=$(each $1 $name | paste -sd.)
    isx campaign commit path --data "{\"put\":{},\"ops\":[{\"op\":\"set\",\"path\":\"$path\",\"value\":1}]}"
    isx campaign patch path --if "$path=1" --inc $path=1
    holds campaign path "$(each $1 "{\"$name\":" | tr -d '\n')2$(text $1 '}')"
}
path_segments() { path $1 1024; }
segment_bytes() { path 16 $1; }
# `sum OPERATION BITS` reaches an end of the range at 64 bits, and passes it by one at 65.
sum() {
    local sign= last=7
    [ $1 = inc ] || { sign=-; last=8; }
    isx campaign put sum --data "{\"n\":${sign}922337203685477580$((last - 1))}"
    isx campaign patch sum --$1 n=$(($2 - 63))
    holds campaign sum "{\"n\":${sign}922337203685477580$last}"
}
sum_digits() {
    isx campaign put sum --data "{\"n\":$(text $(($1 - 1)) 9).8}"
    isx campaign patch sum --inc n=0.1
    holds campaign sum "{\"n\":$(text $(($1 - 1)) 9).9}"
}

# `task KEY [FILE]` queues a call and pulls it.
task() { define_job; queue "$@"; pull job.run; }
call_data_bytes() {
    object $1 > data
    task call$1 data
    same "{\"text\":$(member text < task)}" "$(< data)"
    results '"reply":1' | finish 1
}
reply_bytes() {
    local reply=$(padded $1 '"' '"')
    task reply$1
    results "\"reply\":$reply" | finish 1
    same "$(web job/reply$1/calls/reply$1 | member reply)" $reply
}
result_items() {
    task items$1
    results "\"commit\":{\"initial\":{},\"ops\":[$(list $1 '{"op":"inc","path":"text","value":1}')]}" | finish 1
    holds job items$1 "{\"text\":$1}"
}
reason_bytes() {
    task reason$1
    results "\"refuse\":\"$(text $1)\"" | finish 1
    fails 22 ISX-1205 web job/reason$1/calls/reason$1
    same "$(web job/reason$1/calls/reason$1 2> /dev/null | member reason | tr -d '"')" $(text $1)
}
error_bytes() {
    task error$1
    results "\"error\":\"$(text $1)\"" | finish 0
    same "$(web job/error$1/inbox | member error | tr -d '"')" $(text $1)
}

# `timers KEY COUNT BYTES SECONDS`
timers() {
    isx campaign commit $1 -f - <<< "{\"put\":{},
        \"timers\":[$(list $2 "{\"name\":\"t&\",\"action\":\"merge\",\"data\":$(object $3),\"afterSeconds\":$4}")]}"
}
# The last timer comes in a commit of its own.
entity_timers() {
    timers timers$1 $(($1 - 1)) 8192 3600
    isx campaign commit timers$1 --data "{\"timers\":[{\"name\":\"last\",\"action\":\"merge\",\"data\":$(object 8192),\"afterSeconds\":3600}]}"
    same "$(web campaign/timers$1/timers | member text | grep -cx "\"$(text 8181)\"")" $1
}
timer_data_bytes() {
    timers timer 32 $1 0
    await 'web campaign/timer/timers | grep -F "\"timers\":[]"'
    await 'web campaign/timer | grep -c text'
    holds campaign timer "$(object $1)"
}
timer_seconds() {
    timers delay 1 20 $1
    same "$(web campaign/delay/timers | member afterSeconds)" $1
    holds campaign delay {}
}

# `head_of OPTION...` reads an entity. Of curl's own headers, only `Host` is left.
head_of() {
    isx campaign put head --data '{"n":1}'
    curl -sSK dev/curl -f -H Accept: -H User-Agent: -w ' %{size_request}' "$@" https://isx.internal/v1/campaign/head > answer
}
head_bytes() {
    head_of -H 'x: x'
    head_of -H "x: $(text $(($1 + 1 - $(cut -d' ' -f2 answer))))"
    same "$(< answer)" "{\"n\":1} $1"
}
# The gateway checks the size between two reads, so it may accept a head that is somewhat over the limit.
# It closes the connection after its refusal, which curl may notice first.
oversize_head() {
    head_of -H "x: $(text 65536)" 2> refusal || true
    grep -E 'error: 431|^curl: \(5[256]\)' refusal
}
headers() {
    head_of $(each $(($1 - 1)) '-H x&:x')
    same "$(cut -d' ' -f1 answer)" '{"n":1}'
}
