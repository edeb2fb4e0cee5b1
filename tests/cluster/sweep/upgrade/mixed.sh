# Requests whose form or answer differs between the protocols of two releases. n1 runs the new release, and n2 the old one.
isxctl() { command isxctl --timeout 60s "$@"; }
note() { isxctl entity note "$@"; }

create_notes() {
    isxctl service create note --presplit 1 --schema - <<< 'service = "note"
        fields = { rank = { type = "integer", index = true }, stock = { type = "integer", default = 10 } }
        pool.stock = {}'
    isxctl service set note --keep-history 1d --yes
    await 'note put holder --data {} && note get holder | grep stock'
    for rank in 1 2 3; do note put ranked-$rank --data "{\"rank\":$rank}"; done
    for amount in 3 4; do isxctl activity reserve note/ranked-1 note/holder --resource stock --amount $amount --deadline 1h; done
    isxctl activity confirm note/ranked-1 note/holder 1
    isxctl service create account --presplit 1 --schema old/source/examples/worker.toml
    await 'is "ranked-1 ranked-2 ranked-3" note list --where "rank>0" -o name'
}

note_shard() { isxctl shard list --service note -o name; }
# What the dry runs would change.
snapshot() {
    isxctl config export; isxctl service show note -o json | grep -i split
    isxctl node list -o plain --columns NODE,MEMBERSHIP; isxctl node show n3 | grep -c rack || true
    isxctl shard list --service note -o plain --columns SHARD,LEADER,MARKS; isxctl service list -o name
    isxctl op list --all -o name | wc -l; isxctl user list -o name; note list -o name
}

# `dry_runs NODE`, where that node leads no shard.
dry_runs() {
    local shard=$(note_shard)
    note put dry --data {} --dry-run; fails 4 . note put holder --data {} --if-version 99 --dry-run
    isxctl shard lead $shard --on $1 --dry-run; isxctl shard freeze $shard --for 1h --dry-run
    isxctl shard split $shard --at m --dry-run; isxctl node label n3 rack=a --dry-run
    isxctl cluster set --heal-after 9m --dry-run; isxctl service set note --split-size 300MiB --dry-run
    isxctl user create dry --role viewer --dry-run; fails 5 NOT_EMPTY isxctl service drop note --dry-run
}

reads_and_writes() {
    local key=$1
    note put $key --data {}; note patch $key --set rank=0; note put $key-id --data {} --request-id r-$(printf %025d $RANDOM)0
    is 'ranked-3 ranked-2' note list --where 'rank>1' --sort -rank -o name
    says '"document":."stock":10' note watch $key-id --from-start --documents --limit 1 -o jsonl
    says '"old":null' note watch $key --from-start --old --limit 1 -o jsonl
    says 'note/holder.*4' isxctl activity operations note/ranked-1
    says 'TENTATIVE: note/ranked-1 has 4 of stock' isxctl why note/ranked-1
    says 'at holders and requesters: 1 and 1' isxctl activity audit --of note
}

reports() {
    says '3 of 3 nodes answered' isxctl status
    says VERSION_SKEW isxctl health
    is "n1 4 3 3 n2 3 3 3" isxctl upgrade status -o plain --columns NODE,SUPPORTS,STORE,ACTIVE --filter 'NODE!=n3'
    for node in n1 n2; do says "gateway +https://$(gateway $node)" isxctl node show $node; isxctl why $node; done
    says isx_entities isxctl metrics
}

gateway() { sed -nE '/^.http.$/,$s/^listen = "(.*)"/\1/p' c/$1/isxd.toml; }
forwarded() { isxctl node show $1 -o json | grep '"forwarded"' | tr -dc 0-9; }

# `through NODE COMMAND...` runs clients that reach only this node, which must then forward their requests.
through() {
    local count=$(forwarded $1)
    ports n1 n2 n3 | grep -vx $(ports $1) > client.cut
    ISX_ENDPOINT=127.0.0.1:$(ports $1) cutting client.cut "${@:2}"
    (($(forwarded $1) > count))
}
lead_notes() { lead $1 s-0 $(for service in note note.by-rank account; do isxctl shard list --service $service -o name; done); }

# `talk_to LEADER OTHER` sends each request to the leader of its shard, both directly and through the node of the other release.
talk_to() {
    local before=$(snapshot) key=$RANDOM
    dry_runs $2; through $2 dry_runs $2
    [ "$(snapshot)" = "$before" ]
    reads_and_writes $1-$key; through $2 reads_and_writes $1-$key-forwarded
    reports; through $2 says '3 of 3 nodes answered' isxctl status
}

# The worker of the old release, and a traced write, which only HTTP makes.
work_through() {
    says 'ada cannot send .*insufficient funds' old/examples/worker
    through $1 says 'ada cannot send .*insufficient funds' old/examples/worker
    curl -fsSi --cacert c/ca.pem --cert c/admin.pem --key c/admin.key -X PUT --json {} \
        -H traceparent:00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01 \
        "https://$(gateway $1)/v1/note/traced-$1" | grep -i ^isx-leader
    says 4bf92f3577b34da6a3ce929d0e0e4736 note history traced-$1 --timeline -o json
}

# `join old|new NAME MEMBER` lets an isxd of that release join through one member, and removes it again.
join() {
    isxctl token create --name $2 --zone z1 --no-approval --out $2.token
    ports n1 n2 n3 | grep -vx $(ports $3) > client.cut
    # The node would inherit the member's gateway, if they were on different hosts.
    says "port $(gateway $3 | cut -d: -f2) is not free" \
        cutting client.cut ./isxd-$1 join --token-file $2.token --name $2 --zone z1 --listen $SPARE --dir c/$2
    restart $1 $2; await "isxctl node list -o plain --columns NODE,MEMBERSHIP,HEALTH | grep -P '^$2\tactive\tup'"
    isxctl node leave $2 --confirm $2; reap $2
}
