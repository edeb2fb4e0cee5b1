# Each function uses as much of one thing as its argument says, and checks the outcome. `mod.rs` has the limits.

# It has 10 receivers, 10 timers and 10 pool steps. Conditions and operations make up the rest.
commit_items() {
    define rule <<< 'fields = { n.type = "integer", stock.type = "integer" }
        pool.stock = {}
        accept = [{ call = "add", from = "rule", ops = [{ op = "inc", path = "n", value = 1 }] }]'
    for key in a b; do isx entity rule put $key --data '{"n":0,"stock":10}'; done
    isx entity rule commit a --wait children -f - <<< "{
        \"if\": [$(list 470 '"n < &"')], \"ops\": [$(list $(($1 - 500)) '{"op":"inc","path":"n","value":1}')],
        \"send\": [$(list 10 '{"to":"rule/b","action":"add"}')],
        \"timers\": [$(list 10 '{"name":"t&","action":"add","afterSeconds":3600}')],
        \"reserve\": [$(list 10 '{"holder":"rule/b","resource":"stock","amount":1}')]}"
    holds rule a "{\"n\":$(($1 - 500)),\"stock\":10}"
    holds rule b '{"n":10,"stock":10}'
    same "$(web rule/b/details | member reserved)" 10
    same "$(web rule/a/timers | member name | wc -l)" 10
}
commit_receivers() {
    isx campaign commit sender --wait children -f - <<< "{\"put\":{},
        \"send\":[{\"to\":[$(list $1 '"profile/receiver-&"')],\"action\":\"put\",\"data\":{}}]}"
    same "$(isx profile export --prefix receiver- -q | wc -l)" $1
}
# `accepts TABLES CONDITIONS OPERATIONS` calls the last [[accept]]. Only that one has the conditions and operations.
accepts() {
    define rule <<END
fields = { n.type = "integer", stock.type = "integer" }
pool.stock = {}
$(each $1 '[[accept]]\ncall = "c&"\nfrom = "rule"')
if = [$(list $2 '"n < &"')]
ops = [$(list $3 '{ op = "inc", path = "n", value = 1 }')]
END
    for key in c d; do isx entity rule put $key --data '{"n":0}'; done
    isx entity rule send c --to rule/d --action c$1 --wait children
    holds rule d "{\"n\":$3}"
}
schema_accepts() { accepts $1 64 64; }
accept_conditions() { accepts 64 $1 64; }
accept_operations() { accepts 64 64 $1; }
# `compensations TABLES OPERATIONS` sends the last call to an entity that does not exist.
compensations() {
    define rule <<END
fields = { n.type = "integer", stock.type = "integer" }
pool.stock = {}
$(each 64 '[[accept]]\ncall = "c&"\nfrom = "rule"')
$(each $1 '[[compensation]]\ncall = "c&"\nto = "rule"\nops = [{ op = "dec", path = "n", value = 1 }]' | head -n -1)
ops = [$(list $2 '{ op = "inc", path = "n", value = 1 }')]
END
    isx entity rule put c --data '{"n":0}'
    isx entity rule send c --to rule/missing --action c$1 --wait children
    holds rule c "{\"n\":$2}"
}
schema_compensations() { compensations $1 64; }
compensation_operations() { compensations 64 $1; }
# `work CONDITIONS OPERATIONS`: each of them reads a list of a little under 1 MiB.
work() {
    padded $(((1 << 20) - 4096)) '{"list":["' '"]}' > document
    isx campaign put work -f document
    isx campaign commit work --data "{\"if\":[$(list $1 '"list exists"')],\"ops\":[$(list $2 '{"op":"append","path":"list","value":&}')]}"
    holds campaign work "$(head -c -2 document),$(list $2 '&')]}"
}
conditions_mib() { work $1 16; }
operations_mib() { work 16 $1; }

result_document_bytes() {
    task document$1
    results "\"commit\":{\"put\":$(object $1)},\"reply\":$(padded 65536 '"' '"')" | finish 1
    holds job document$1 "$(object $1)"
}
work_body_bytes() {
    task body$1
    padded $1 "$(results '"reply":1')" '' ' ' | finish 1
}
# The entity exists, because the first message of a new one runs alone.
batch_messages() {
    define_job 'handler.batch = {}'
    isx entity job put batch$1 --data {}
    isx campaign commit batch -q --data "{\"put\":{},\"send\":[$(list $1 '{"to":"job/batch'$1'","action":"batch"}')]}"
    await "web job/batch$1/inbox?limit=1 | grep '\"waiting\":$1,'"
    pull job.batch $1
    results '"commit":{"ops":[{"op":"inc","path":"text","value":1}]}' | finish $1
    holds job batch$1 "{\"text\":$1}"
}
schema_handlers() {
    define_job "$(each $(($1 - 1)) 'handler.h&.create = true')"
    isx entity job call handlers h$(($1 - 1)) --no-wait
    pull job.h$(($1 - 1))
    results '"commit":{"put":{}}' | finish 1
    holds job handlers {}
}

# `finds KEYS SERVICE OPTION...` waits for the indexes, and runs a query.
finds() {
    await 'delivered && ! finding INDEX_UNBUILT'
    isx entity $2 list -o name "${@:3}" > found
    same "$(paste -sd' ' found)" "$1"
}
# `define_row FIELDS` has an index over that many fields.
define_row() {
    define row <<END
fields.all = { type = "integer", default = 0, index = true }
fields.text.type = "string"
fields.tags = { type = "list", items.type = "integer", index = true }
$(each 17 'fields.f& = { type = "integer", default = 0 }')
index.first.fields = [$(list $1 '"f&"')]
END
}
row() { define_row 4; isx entity row put "$@"; }
index_fields() {
    define_row $1
    row a --data "{\"f$1\":2}"; row b --data "{\"f$1\":3}"; row c --data "{\"f$1\":1}"
    finds 'b a' row $(each $(($1 - 1)) '--where f&=0') --where "f$1>1" --sort -f$1
}
sort_fields() {
    row a --data "{\"f$1\":2}"; row b --data "{\"f$1\":3}"; row c --data "{\"f$1\":1}"
    finds 'c a b' row --where all=0 --sort $(list $1 'f&')
}
query_conditions() {
    row a --data "{\"f$(($1 - 1))\":1}"; row b --data {}; row c --data "{\"f$(($1 - 1))\":1}"
    finds b row --where all=0 $(each $(($1 - 1)) '--where f&=0')
}
# Texts that differ only beyond the limit are ties, which keep the order of their keys.
sorted_text_bytes() {
    local start=$(text $(($1 - 1)))
    row a --data "{\"text\":\"${start}c\"}"; row b --data "{\"text\":\"${start}a\"}"; row c --data "{\"text\":\"${start}b\"}"
    finds 'b c a' row --where all=0 --sort text
}
indexed_items() {
    local key=$(text 512)
    row $key --data "{\"all\":1,\"tags\":[$(list $1 '&')]}"
    for n in 1 $1; do finds $key row --where "tags contains $n"; done
}
schema_indexes() {
    each $1 'fields.f& = { type = "integer", default = &, index = true }' | define indexes$1
    isx entity indexes$1 put a --data {}
    finds a indexes$1 --where f1=1
    for n in $(seq $1); do same "$(web "indexes$1?where=f$n=$n" | member key)" '"a"'; done
}
