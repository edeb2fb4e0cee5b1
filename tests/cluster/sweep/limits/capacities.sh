# Each function fills something up to its limit, checks the refusal of one more, and checks that nothing was lost.

count() { isx entity $1 export -q "${@:2}" | wc -l; }
# `send SENDER COUNT RECEIVER ACTION DATA` is one commit. & in the receiver stands for the number of the message.
send() {
    isx campaign commit $1 -q -f - > /dev/null <<< "{\"put\":{},\"send\":[{\"to\":[$(list $2 "\"$3\"")],\"action\":\"$4\",\"data\":$5}]}"
}
# `receivers freeze|thaw [SERVICE]` stops or continues the delivery of messages to `profile`, or to that service.
receivers() {
    for shard in $(isx shard list --service ${2:-profile} -o name); do
        isx shard $1 $shard --yes $([ $1 = thaw ] || echo --for 1h)
    done
}
# `number_in_refusal PATTERN COMMAND...` runs a command that must fail, and prints the number that the pattern's group matches.
number_in_refusal() { { "${@:2}" 2>&1 || true; } | sed -nE "s/.*$1.*/\1/p" | grep .; }

outbox_messages() {
    receivers freeze
    for n in $(seq 10); do send many 1000 "profile/many-$n-&" put {}; done
    fails 1 'has 10000 messages outstanding.*ISX-1602' send many 1 profile/many-more put {}
    receivers thaw
    await delivered
    same $(count profile --prefix many-) 10000
}
outbox_bytes() {
    receivers freeze
    large() { send large 1 profile/large-$1 put $(object $2); }
    for n in $(seq 67); do large $n 1000000; done
    local held added last
    held=$(number_in_refusal 'has ([0-9]+) bytes' large 68 1000000)
    added=$(number_in_refusal 'would add ([0-9]+)' large 68 1000000)
    last=$((1000000 + (64 << 20) - held - added))
    fails 1 ISX-1602 large 68 $((last + 1))
    large 68 $last
    receivers thaw
    await delivered
    for n in $(seq 68); do web profile/large-$n | cmp - <(object $((n < 68 ? 1000000 : last))); done
}
frozen_index() {
    isx rebalance auto off --yes
    define tagged <<< 'fields.tags = { type = "list", items.type = "string", index = true }'
    receivers freeze tagged.by-tags
    echo "{\"tags\":[$(list 1000 '"t&"')]}" > tags
}
put_tagged() { web "tagged/k[$1]" -X PUT --json @tags > /dev/null; }
full_of_updates() {
    fails 1 ISX-1603 isx entity tagged put late -f tags
    isx entity tagged delete k1 --yes
}
thawed_index() {
    receivers thaw tagged.by-tags
    WAIT=200 await delivered
    isx entity tagged put late -f tags
    await delivered
    same $(isx entity tagged list --where 'tags contains t1000' --limit 2000 -o name | wc -l) 1000
}
# The parent's long key is in each message and each row. Its own text brings the change to the exact size.
change_bytes() {
    local key=$(text 512) children=10000 made
    define child <<< 'fields.n.type = "integer"'
    define parent <<< 'fields.text.type = "string"'
    echo 'parent_relation.parent.service = "parent"' >> child.toml
    printf '%s\n' 'child_relation.children.service = "child"' 'limits.children_per_update = 10000' >> parent.toml
    isx schema apply -f parent.toml -f child.toml
    put() { isx entity parent put $key -f - > /dev/null <<< "{\"text\":\"$(text $1)\",\"children\":[$(list $children '{"key":"k&"}')]}"; }
    made=$(number_in_refusal 'would write ([0-9]+)' put 500000)
    # Each child adds about the same, so this leaves an excess that is smaller than the text.
    children=$((children * ((16 << 20) - 250000) / (made - 500000)))
    made=$(number_in_refusal 'would write ([0-9]+)' put 500000)
    local last=$((500000 + (16 << 20) - made))
    fails 17 'would write 16777217 bytes.*ISX-1302' put $((last + 1))
    put $last
    await delivered
    holds parent $key "$(object $((last + 11)))"
    same $(count child) $children
}

# `drain COUNT` handles that many messages of one entity, each of which adds one to its field `text`.
drain() {
    local left=$1 taken
    while ((left > 0)); do
        pull job.run 256
        taken=$(member id < task | wc -l)
        results '"commit":{"initial":{},"ops":[{"op":"inc","path":"text","value":1}]}' | finish $taken
        left=$((left - taken))
    done
}
waiting() { web "job/$1/inbox?limit=1" | member waiting; }
inbox_messages() {
    define_job
    for n in $(seq 10); do send caller-$n $((n < 10 ? 1000 : 999)) job/many run {}; done
    await '[ $(waiting many) = 9999 ]'
    queue many
    fails 22 ISX-1003 curl -sSK dev/curl --fail-with-body --json {} https://isx.internal/v1/job/many/call/run
    # A sender keeps its message until there is free space.
    send late 1 job/many run {}
    same $(waiting many) 10000
    drain 10001
    holds job many '{"text":10001}'
}
inbox_bytes() {
    define_job
    object $((256 << 10)) > data
    for n in $(seq 256); do web job/large/call/run -H 'prefer: wait=0' --json @data; done
    fails 22 ISX-1003 curl -sSK dev/curl --fail-with-body --json {} https://isx.internal/v1/job/large/call/run
    drain 256
    holds job large '{"text":256}'
}
leases() {
    define_job
    for n in $(seq 51); do send caller-$n 1000 "job/leased-$n-&" run {}; done
    take() { web _work --json '{"handlers":["job.run"],"maxTasks":1000,"waitSeconds":1}' > tasks; member entity < tasks >> leased || true; }
    await 'take; (($(wc -l < leased) >= 50000))'
    grep -o '{"entity":[^]]*' tasks | tail -1 > task
    take
    same "$(wc -l < leased) $(sort -u leased | wc -l)" '50000 50000'
    results '"commit":{"put":{}}' | finish 1
    await 'take; (($(wc -l < leased) > 50000))'
    same $(sort -u leased | wc -l) 50001
}

# Sorts by `rank`, which has no index, and by `text`, whose values share their first 124 bytes.
sorted_entities() {
    define sorted <<< 'fields.all = { type = "integer", default = 0, index = true }
        fields.rank.type = "integer"
        fields.text = { type = "string", index = true }'
    local start=$(text 124)
    rows() { seq -f %05g $1 $2 | sed -E "s/0*(.*)/{\"key\":\"k\1\",\"document\":{\"rank\":\1,\"text\":\"$start&\"}}/" | isx entity sorted import -; }
    rows 1 10000
    finds 'k10000 k9999 k9998' sorted --where all=0 --sort -rank --limit 3
    finds 'k10000 k9999 k9998' sorted --sort -text --limit 3
    rows 10001 10001
    await delivered
    fails 17 'more than 10000 entities' isx entity sorted list --where all=0 --sort -rank
    # The engine does not count the first page of a run of equal entries.
    rows 10002 11001
    await delivered
    fails 17 'more than 10000 entities' isx entity sorted list --sort -text
}

# The last user's scope is as long as the limit allows, to the byte.
scope_bytes() {
    # `user NAME GRANTS BYTES` has that many prefixes of 501 bytes, and one of BYTES.
    user() { isx user create $1 --role writer $(seq -f "--scope campaign/%03g$(text 498)" $2) --scope profile/$(text $3); }
    for n in $(seq 7); do user user$n 63 512; done
    local last
    last=$((512 + (256 << 10) - $(number_in_refusal 'would take ([0-9]+)' user last 63 512)))
    fails 17 'would take 262145 bytes' user last 63 $((last + 1))
    user last 63 $last
    isx cert issue last --out last
    web profile/$(text $last) --cert last/last.pem --key last/last.key -X PUT --json {}
    fails 22 ISX-1401 web profile/$(text $((last - 1))) --cert last/last.pem --key last/last.key
}

# `founding SHARDS` writes to each initial shard.
founding() {
    isx rebalance auto off --yes
    isx shard list --limit 20000 -o plain --columns SERVICE,START | grep -v ^directory > starts
    same $(wc -l < starts) $1
    sed -E 's/^(\S+)\s+(\S+)$/{"op":"put","service":"\1","key":"\2","document":{"of":"\2"}}/' starts | isx batch -f - -q > /dev/null
    everything > before
    same $(wc -l < before) $1
}
everything() { for service in campaign profile; do isx entity $service export -q; done; }
# `more_shards SHARDS`: a split and a new service must get unused ids. The third extra shard is the directory.
more_shards() {
    isx shard split s-1 --at 0 --sticky 1h --yes
    isx service create later --replicas 1
    isx campaign put 00 --data {}; isx entity later put a --data {}
    same $(isx shard list --limit 20000 -o name | sort -u | wc -l) $(($1 + 3))
}
restart() { isxctl dev kill n1; isxctl dev start n1 || [ $? = 7 ]; await serving; }
nothing_is_lost() {
    holds campaign 00 {}; holds later a {}
    everything | grep -v '"key":"00"' | diff - before
}
# The map that a client gets when it connects ends before the sender's shard.
last_shard_is_searched() {
    isx profile put zzzz --data {}
    isx profile send zzzz --to campaign/absent --action ping
    await 'isx activity list --parked --of profile/zzzz | grep campaign/absent'
    isx activity list --parked | grep profile/zzzz
}

# `last_revocation` needs 9,999 revoked keys.
last_revocation() {
    isx user create ada --role viewer
    for folder in first second; do isx cert issue ada --out $folder; done
    isx cert revoke first/ada.pem --yes
    fails 17 '10000 keys are revoked already' isx cert revoke second/ada.pem --yes
    restart
    fails 22 'was revoked' web campaign --cert first/ada.pem --key first/ada.key
    web campaign --cert second/ada.pem --key second/ada.key
}
