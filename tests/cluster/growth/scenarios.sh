# `fill SERVICE PREFIX COUNT DOCUMENT`
fill() { seq -w "$3" | sed "s/.*/{\"key\":\"$2&\",\"document\":$4}/" | isxctl entity "$1" import - -q --timeout 60s > /dev/null; }
count() { isxctl entity "$1" export -q --timeout 60s | grep -c -- "${2:-.}" || true; }
shard() { isxctl shard list --service "$1" -o plain --columns "$2" | head -1; }

delete_prefix() {
    isxctl service create q --replicas 1 --key-order hashed
    fill q a- 300 '{}'
    fill q b- 2 '{}'
    fails 2 prefix isxctl entity q delete --prefix '' --yes
    fails 2 'cannot be used' isxctl entity q delete b-1 --prefix a- --yes
    fails 13 '300 entities' isxctl entity q delete --prefix a-
    says '300 entities would be' isxctl entity q delete --prefix a- --dry-run
    [ "$(count q)" = 302 ]
    says '"deleted": 300' isxctl entity q delete --prefix a- --yes -o json
    says 'deleted +300 kept' isxctl service show q
    isxctl service create pool --replicas 1 --schema - <<< $'service = "pool"\nfields.n.type = "integer"\n[pool.n]'
    fill pool p 2 '{"n":5}'
    isxctl profile put r --data '{}'
    isxctl activity reserve profile/r pool/p1 --resource n --amount 1
    fails 5 'pool/p1 has open reservations' isxctl service drop pool --with-data --confirm pool
    fails 10 '1 of 2 entities would refuse' isxctl entity pool delete --all --dry-run
    fails 10 'deleted 1 entity, and 1 refused' isxctl entity pool delete --all --yes
    says '2 entities deleted' isxctl entity q delete --all --yes
    fails 13 consent isxctl service set q --reclaim-after 1h
    says 'never -> 1h' isxctl service set q --reclaim-after 1h --yes
    says 'reclaim +1h' isxctl service show q
    isxctl service drop q --confirm q
    isxctl service create q --replicas 1
    says '"reclaimAfterMs": null' isxctl service show q -o json
}

drop_with_data() {
    isxctl service create big --replicas 1 --schema - <<< $'service = "big"\nfields.state = { type = "string", index = true }'
    isxctl cluster set --auto-split false --yes
    fill big k "$1" '{"state":"new"}'
    fails 5 with-data isxctl service drop big --confirm big
    isxctl rule set keep --service big --zones 1 --yes --confirm keep
    fails 5 'rule keep' isxctl service drop big --with-data --confirm big
    isxctl rule rm keep --yes --confirm keep
    isxctl rule set keep --service big.by-state --zones 1 --yes --confirm keep
    for how in --dry-run '--confirm big'; do fails 5 'rule keep' isxctl service drop big --with-data $how; done
    isxctl rule rm keep --yes --confirm keep
    printf '%s\n' 'service = "sender"' 'drop_refused = ["*"]' > sender.toml
    isxctl service create sender --replicas 1 --schema sender.toml --timeout 60s; isxctl entity sender put s --data '{}'
    await 'isxctl entity sender send s --to big/absent --action ping; isxctl activity park sender/s big/absent --because test'
    for how in --dry-run '--confirm big'; do fails 5 'are parked' isxctl service drop big --with-data $how; done
    isxctl activity unpark sender/s big/absent
    fails 13 "$1 entities" isxctl service drop big --with-data --yes
    says "can be dropped, with $1" isxctl service drop big --with-data --dry-run --timeout 60s
    says "dropped, with $1" isxctl service drop big --with-data --confirm big --timeout 60s
    [ -z "$(isxctl shard list -o plain --columns SERVICE | grep big)" ]
}

drop_with_undeclared_index() {
    isxctl service create u --replicas 1 --schema - <<< $'service = "u"\nfields.a = { type = "integer", index = true }'
    for key in j k; do isxctl entity u put $key --data '{"a":1}'; done
    await 'isxctl entity u list --where a=1 -o name | grep k'
    isxctl schema apply -f - --yes <<< $'service = "u"\nfields.a = { type = "integer" }'
    isxctl entity u delete j --yes
    says 'dropped, with 1 entity' isxctl service drop u --with-data --confirm u --timeout 60s
    [ -z "$(isxctl shard list -o plain --columns SERVICE | grep -E '^u(\.|$)')" ]
}

make_family() {
    cat > parent.toml <<'END'
service = "campaign"
fields.status.type = "string"
child_relation.profiles = { service = "profile", key = "key", on_delete = "cascade" }
action = [{ name = "pause", on = ["patch"], to = "profiles", call = "pause" }]
END
    cat > child.toml <<'END'
service = "profile"
fields.pauses = { type = "integer", default = 0 }
parent_relation.campaign.service = "campaign"
accept = [{ call = "pause", ops = [{ op = "inc", path = "pauses", value = 1 }] }]
END
    isxctl schema apply --yes -f parent.toml -f child.toml > /dev/null
    await "! isxctl campaign put c --data '{\"other\":1}' --dry-run &> /dev/null && ! isxctl profile put c --data '{\"other\":1}' --dry-run &> /dev/null"
    isxctl campaign put c --data '{}'
    fill profile p "$1" '{"campaign":"c"}'
    await delivered
}

# Kills the leaders of the parent and of the children in turn, while a command waits for its messages.
while_leaders_die() {
    local kills=0 services=(campaign profile) node
    "$@" --fail-on-pending --timeout 200s &
    while kill -0 $! 2> /dev/null && ((kills < 6)); do
        await 'node=$(shard ${services[kills % 2]} LEADER) && [[ $node = n* ]]'
        restart "$node" &> /dev/null
        await serving
        kills=$((kills + 1))
    done
    wait $!
    echo "$kills leaders were killed in $SECONDS s"
    ((kills >= 2))
}

pause_family() {
    while_leaders_die isxctl campaign patch c --set status=paused
    [ "$(count profile '"pauses":1[,}]')" = "$1" ]
}

refuse_in_family() {
    isxctl profile put a --data '{"campaign":"c","pauses":9223372036854775807}' --fail-on-pending
    fails 10 'rejected +profile/a' isxctl campaign patch c --set status=paused --fail-on-pending
}

delete_family() {
    fails 13 'children in profile' isxctl campaign delete --all
    while_leaders_die isxctl campaign delete c --yes
    [ "$(count profile)" = 0 ]
    await delivered
}

fill_and_empty() {
    isxctl dev down > /dev/null
    truncate -s 600M disk
    mkfs.ext4 -q -d dev/n1/data disk
    mount -o loop disk dev/n1/data
    trap 'isxctl dev down > /dev/null; umount -l dev/n1/data' EXIT
    isxctl dev up > /dev/null
    printf '{"text":"%0500000d"}' 0 > large.json
    local puts=0
    while isxctl campaign put "k$puts" -f large.json --timeout 60s &> refusal; do puts=$((puts + 1)); done
    grep -q ISX-1601 refusal
    echo "refused after $puts puts, with $(du -m dev/n1/data/state.redb)"
    isxctl campaign delete --all --yes --timeout 60s
    SECONDS=0
    await 'isxctl campaign put again -f large.json &> /dev/null'
    echo "resumed after $SECONDS s, with $(du -m dev/n1/data/state.redb)"
}

# `via NODE METHOD KEY [BODY]` sends a request through that node's gateway.
via() {
    curl -sSf --cacert dev/ca.pem --cert dev/admin.pem --key dev/admin.key -X "$2" -H 'content-type: application/json' ${4:+-d "$4"} \
        "$(isxctl node show "$1" | awk '$1 == "gateway" { print $2 }')/v1/campaign/$3"
}
links() { isxctl doctor -o json 2> /dev/null | python3 -c 'import json, sys; print(sum(path["from"] == sys.argv[1] for path in json.load(sys.stdin)["paths"]))' "$1" || true; }
first_keys() { isxctl shard list --service campaign -o json | python3 -c 'import json, sys; print(*((row["start"] or "0") + "x" for row in json.load(sys.stdin)["items"]))'; }

# n7 holds no replica of the directory, and shares no shard with n10, n11 and n12.
far_requests() {
    settle
    for key in $(first_keys); do via n7 PUT "$key" '{"name":"far"}'; via n11 GET "$key" | grep far; done
}

idle_links_close() {
    await '[ "$(links n7)" = 8 ]'
    says 'nothing found' isxctl health
    [[ $(isxctl doctor 2>&1 || true) != *'does not hear'* ]]
}

far_failover() {
    isxctl dev kill n11
    for key in $(first_keys); do via n7 PUT "$key" '{"name":"again"}'; done
    await 'finding NODE_DOWN'
    isxctl dev start n11
    isxctl dev add
    drainable n10 --for leave; isxctl node drain n10 --for leave --yes --timeout 120s
    await serving
    for key in $(first_keys); do via n13 GET "$key" | grep again; done
}
