# The steps of `fail_closed.rs`.

# An org keeps history, and its people do not.
family() {
    cat > org.toml <<< $'service = "org"\nfields.name.type = "string"\nchild_relation.people.service = "person"'
    cat > person.toml <<< $'service = "person"\nfields.email = { type = "string", index = true }\nparent_relation.org.service = "org"'
    for service in org person; do isxctl service create $service --replicas 1 -q; done
    isxctl schema apply -f org.toml -f person.toml --yes -q
    isxctl service set org --keep-history 1d --yes -q
    isxctl entity org put eu-1 --wait children --data '{"people":[{"key":"eu-2","email":"kept"}]}'
    isxctl entity org patch eu-1 --wait children --merge - <<< '{"people":[{"key":"us-7","email":"marker@example.org"}]}'
    await delivered
}
lacks_marker() { local out; out=$("$@"); ! grep marker <<< "$out"; }
# `as USER COMMAND...` uses the user's certificate at the present cluster.
as() {
    rm -f as.toml
    local endpoint; endpoint=$(isxctl node list -o plain --columns ADDRESS)
    ISX_CONFIG=as.toml isxctl context add as --endpoint $endpoint --ca $ISX_DEV_DIR/ca.pem --certificate $1/$1.pem --key $1/$1.key -q || return
    ISX_CONFIG=as.toml isxctl "${@:2}"
}
status_of() { curl -s -o /dev/null -w '%{http_code}' -K "$ISX_DEV_DIR/curl" "https://isx.internal$1" "${@:2}"; }

no_restore_undoes_an_erasure() {
    new_cluster a 1; family
    before=$(isxctl backup create --to b -o name)
    isxctl entity org history eu-1 --timeline -o json | grep marker > /dev/null
    isxctl entity person send eu-2 --to org/eu-1 --action unknown || true; await 'isxctl activity list --parked | grep eu-2'
    [ $(status_of /v1/person/eu-2/history -X DELETE) = 409 ]
    isxctl activity skip person/eu-2 org/eu-1 --because test --confirm person/eu-2
    isxctl entity person delete us-7 --yes; isxctl entity person history us-7 --erase --yes
    await '[ "$(isxctl audit | grep -oP "EraseHistory +\K\S+ +(done|refused)" | sort | xargs)" = "person/eu-2 refused person/us-7 done" ]'
    lacks_marker isxctl entity org history eu-1 --timeline -o json
    fails 17 'no stream' isxctl entity person.by-email watch --all --from-start
    says 'left out: 1 entity' isxctl restore run --from b --only-missing --yes
    fails 3 us-7 isxctl entity person get us-7

    isxctl backup create --to b
    new_cluster restored 1
    says 'left out: 1 entity' isxctl restore run --from b --backup $before --yes
    [ "$(isxctl entity person list -o name)" = eu-2 ]
    await 'lacks_marker isxctl entity person.by-email list -o name && ! isxctl entity org get eu-1 --with children | grep us-7'
    # The restored cluster has the list too.
    rm -r b/erasures
    says 'left out: 1 entity.*person/us-7' isxctl restore run --from b --backup $before --only-missing --yes

    # What a copy erases stays in the backups of its original.
    isxctl entity person put eu-2 --data {}; isxctl entity person history eu-2 --erase --yes; isxctl backup create --to b
    use a; later=$(isxctl backup create --to b -o name)
    new_cluster third 1; isxctl restore run --from b --backup $later --yes
    [ "$(isxctl entity person list -o name)" = eu-2 ]
}

access_needs_a_user() {
    new_cluster a 1; family
    isxctl user create eu --role writer --scope org/eu- --scope person/eu-; isxctl cert issue eu --out eu
    as eu entity org history eu-1 --timeline -o json > timeline; grep -q kept timeline
    if grep -E 'marker|us-7' timeline; then false; fi
    fails 6 'children outside' as eu entity org get eu-1 --with children

    isxctl user create boss --role admin; isxctl cert issue boss --out boss
    as boss token create --http --role admin --out own; as boss token create --http --user eu --out for-eu
    isxctl user remove boss --confirm boss
    [ "$(isxctl token list -o name | wc -l)" = 1 ]

    # The same CA, and no user eu.
    use other; isxctl dev up --nodes 1 --ca dev/a; await serving
    fails 6 'no user eu' as eu campaign list
    use a; isxctl backup create --to b; use other
    isxctl user create eu --role viewer
    fails 6 'lower role' as eu campaign list
    fails 4 'another role' isxctl restore run --from b --yes
}

concurrent_settings_all_hold() {
    new_cluster a 1
    isxctl service set campaign --keep-history 1d --yes
    changes=(
        'cluster set --heal-after 17m' 'cluster set --disk-limit 77' 'cluster set --hysteresis 17' 'cluster set --cooldown 17m'
        'cluster set --pace gentle' 'cluster set --protect-p99 170ms' 'cluster set --auto-split false' 'rebalance auto off'
        'router set --hops 5' 'router set --map-refresh 17s' 'config set router.retry=17ms'
        'service set campaign --split-size 777MiB' 'service set campaign --split-rate 777' 'service set campaign --merge-size 7MiB'
        'service set campaign --min-shards 7' 'service set campaign --keep-history 300d' 'service set campaign --history-max 7GiB'
        'service set campaign --reclaim-after 7d' 'rule set r --zones 2 --even-if-unmet' 'rule set r --leader-zone a --even-if-unmet'
    )
    pids=
    for change in "${changes[@]}"; do isxctl $change --yes -q & pids="$pids $!"; done
    for pid in $pids; do wait $pid; done
    for change in "${changes[@]/rebalance auto off/cluster set --auto-rebalance false}"; do says 'nothing to change' isxctl $change --yes; done

    # Each command that succeeds has replaced the value that it reports.
    pids=
    for n in $(seq 20); do (isxctl cluster set --hysteresis $((20 + n)) --yes > set-$n || [ $? = 4 ]) & pids="$pids $!"; done
    for pid in $pids; do wait $pid; done
    [ -z "$(cat set-* | grep -o ' [0-9]\+[ %]*->' | sort | uniq -d)" ]
}

a_destination_has_an_identity() {
    new_cluster a 1; fill 3
    isxctl backup create --to mnt; isxctl backup create --to second
    mv mnt volume; mkdir mnt
    fails 5 'is its volume mounted' isxctl backup create --to mnt
    fails 5 'is its volume mounted' isxctl backup follow --to mnt --once
    [ -z "$(ls mnt)" ]
    isxctl backup create --to second; finding BACKUP_FAILED
    rmdir mnt; cp -r second mnt
    fails 5 'another destination' isxctl backup create --to mnt
    isxctl backup create --to mnt --new-destination; await '! finding BACKUP_FAILED'
    rm -r mnt; mv volume mnt; isxctl backup create --to mnt
    rm -r second; fails 5 missing isxctl backup create --to second
    isxctl backup forget second; await '! finding BACKUP_FAILED'

    production=$(isxctl backup list --from mnt -o plain --columns CLUSTER | sed -n 1p)
    new_cluster staging 1
    fails 5 'no such backup of this cluster' isxctl restore run --from mnt --service campaign --yes
    isxctl backup create --to mnt
    new_cluster restored 1
    fails 5 'choose one with --cluster' isxctl restore run --from mnt --yes
    isxctl restore run --from mnt --cluster $production --yes
    [ "$(isxctl campaign list -o name | wc -l)" = 3 ]
}

a_source_has_one_successor() {
    new_cluster a 1; fill 3; follow --to b
    for name in first second; do
        new_cluster $name 1; isxctl standby follow --from b --once --yes
        await '[ $(status_of /readyz) = 503 ]'
        sed 's/^\[contexts\.dev/[contexts.old/' a.toml | sed -n '/^\[contexts\.old/,$p' >> $name.toml
    done
    pids=
    for name in first second; do
        (use $name; if isxctl standby promote --from b --planned old --yes; then echo $name >> promoted; else [ $? = 4 ]; fi) & pids="$pids $!"
    done
    for pid in $pids; do wait $pid; done
    [ $(wc -l < promoted) = 1 ]
    use $(cat promoted); await '[ $(status_of /readyz) = 200 ]'; isxctl campaign put new --data {}
    use $(printf 'first\nsecond\n' | grep -vxf promoted)
    fails 4 'another successor' isxctl standby promote --from b --yes

    use a; isxctl dev kill n1; isxctl dev start n1; await 'finding CLUSTER_RETIRED && [ $(status_of /readyz) = 503 ]'
    for command in 'campaign get a-0000000' 'campaign put late --data {}' 'service create late --replicas 1' 'shard thaw s-1 --yes'; do
        if isxctl $command --timeout 1s &> refused; then false; fi; grep retired refused
    done
    successor=$(isxctl health -o json | grep -oP 'cluster \K\S+(?= was promoted)' | sed -n 1p) || true
    fails 4 'another successor' isxctl standby abort other --from b --confirm other
    isxctl standby abort $successor --from b --confirm $successor
    isxctl campaign put late --data {}

    # A promotion that cannot reach its source retires it through the collector.
    use $(printf 'first\nsecond\n' | grep -vxf promoted); isxctl standby promote --from b --yes
    use a; await 'finding CLUSTER_RETIRED'
    stop collector
}

an_expelled_node_is_refused_at_once() {
    new_cluster a 3; fill 3
    isxctl service create single --replicas 1
    fails 5 "expelled|majority" isxctl node leave --now $(isxctl shard list --service single -o plain --columns LEADER | sed -n 1p) --dry-run
    isxctl service drop single --confirm single --timeout 60s
    await 'isxctl node leave --now n3 --dry-run'
    fails 10 'n3 is expelled' isxctl node leave --now n3 --confirm n3
    await 'grep "was given up" dev/a/n3/log'
    isxctl campaign put c-1 --data {} --timeout 60s
    fails 5 "expelled|majority" isxctl node leave --now n2 --confirm n2 --timeout 60s
}

start_store() {
    python3 "$REPO/tests/cluster/backup/store.py" > store.port 2> store.log &
    store=$!
    trap 'kill $store' EXIT
    await '[ -s store.port ]'
    unset "${!AWS_@}"
    export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_ENDPOINT_URL=http://127.0.0.1:$(cat store.port)
}

a_store_needs_no_conditional_writes() {
    start_store; new_cluster a 1
    isxctl backup follow --to s3://b --once; fill 30; isxctl backup follow --to s3://b --once
    grep -q 'PUT /b/rounds/.* 501' store.log
    expected=$(contents)
    new_cluster standby 1
    isxctl standby follow --from s3://b --once --yes; isxctl standby promote --from s3://b --yes
    [ "$(contents)" = "$expected" ]
}

a_large_round_crosses_a_slow_link() {
    start_store; new_cluster a 1
    isxctl backup follow --to s3://b --once
    for n in $(seq 100); do
        printf '{"key":"%s-%d","document":{"noise":"%s"}}\n' $(printf '%x' $((n % 16))) $n $(head -c 300000 /dev/urandom | base64 -w0)
    done | isxctl campaign import - --timeout 60s
    touch slow
    isxctl backup follow --to s3://b --once
    awk '$6 == "stored" && $8 ~ /^rounds/ { print $7 }' store.log | sort -n | tail -1 | tee largest
    # Compression shrinks 32 MiB of base64 by a quarter.
    (($(cat largest) >= 24 << 20))
    expected=$(contents)
    new_cluster restored 1
    isxctl restore run --from s3://b --yes
    [ "$(contents)" = "$expected" ]
}
