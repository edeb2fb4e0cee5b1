# The events of docs/reference/survival.md. Those that lose something check that their command says so first.
KEYS='document version expiry request pool reservation outgoing parked refusal inbox lease reply pending fired indexed sum stream past'
shards() { isxctl shard list -o plain --columns SHARD --filter SERVICE=$service; }
replicas() { isxctl shard list -o plain --columns REPLICAS --filter SERVICE=$service | tr , '\n'; }
apply() { isxctl schema apply -f item.toml -f part.toml --yes "$@"; await '! finding INDEX_UNBUILT'; item patch fired --set note=n$RANDOM; }
# A worker renews its lease all the time.
with_worker() { while true; do renew > /dev/null 2>&1 || true; sleep 0.2; done & trap "kill $!" EXIT; "$@"; await renew; }
restart() { isxctl dev down; isxctl dev up || [ $? = 7 ]; await serving; }
delete_where_possible() { for key in $KEYS; do item delete $key --yes || [ $key = reservation ]; done; isxctl entity trip delete run --yes; }

event_split() { for service in item trip; do isxctl shard split $(shards) --at f --yes; done; }
event_merge() { for service in item trip; do await idle; isxctl shard merge $(shards) --yes; done; }
event_move() {
    for service in item trip; do
        await idle
        isxctl shard move $(shards) --from $(leader $(shards)) --to $(printf '%s\n' n{1..4} | grep -vxF "$(replicas)") --yes
    done
}
event_new_leader() {
    for service in item trip; do
        await 'idle && serving'
        isxctl shard lead $(shards) --on $(replicas | grep -vx $(leader $(shards)) | tail -1) --yes
    done
}
event_restart() { with_worker restart; }
event_upgrade() { with_worker restart; isxctl upgrade finalize --confirm dev; }

event_add() {
    sed -i 's/^note = .*/note = { type = "string", index = true }\ncolour = { type = "string", default = "blue" }/' item.toml
    printf '%s\n' '[aggregate.count]' 'of = "parts"' 'count = true' '[timer.answer]' 'cron = "0 0 29 2 *"' >> item.toml
    apply
}
event_edit() {
    sed -i 's/fee = 5/fee = 7/; s/^idle = .*/idle = { params.n = { type = "integer", required = true } }/; s/"1h"/"2h"/' item.toml
    fails 5 'would not fit' isxctl schema apply -f item.toml
    echo 'keep = "30d"' >> trip.toml
    apply --allow-breaking -f trip.toml
}
event_remove_and_restore() {
    cp item.toml whole.toml
    sed -i '/^.pool/d; /^.aggregate/,$d; s/, index = true//' item.toml
    fails 5 'would not fit' isxctl schema apply -f item.toml
    apply --allow-breaking
    mv whole.toml item.toml
    apply --allow-breaking
}

event_delete() {
    fails 13 . item delete stream
    for key in $KEYS; do item delete $key --yes || [ $? = 3 ] || return; done
    fails 13 . isxctl entity trip delete run; isxctl entity trip delete run --yes
}
event_reclaim() { delete_where_possible; isxctl service set item --reclaim-after 1s --keep-history 1s --yes; }
is_reclaimed() { for key in document version request refusal reply stream past; do ! item history $key -o json | grep -q '"version"' || return; done; }
event_drop() {
    sed '/^.child_relation/,/^.handler/{/^.handler/!d}' item.toml > alone.toml
    grep -v parent_relation part.toml | isxctl schema apply -f alone.toml -f - --allow-breaking --yes
    isxctl service drop item --with-data --dry-run || return
    fails 13 . isxctl service drop item --with-data
    for service in item part buyer trip; do isxctl service drop $service --with-data --confirm $service; done
    create_services
}
event_export_and_import() {
    for service in item part; do
        says 'leaves out history, messages, open reservations' isxctl entity $service export --out $service.jsonl
    done
    isxctl entity trip export --out trip.jsonl
    isxctl dev down; new_cluster b 3; create_services
    isxctl schema apply --create -f trip.toml
    fails 10 rejected isxctl entity trip import trip.jsonl
    for service in item part; do isxctl entity $service import $service.jsonl; done
}
event_restore_of_documents() {
    isxctl backup create --to backups
    sed -i 's/^.timer.late./[timer.later]\ncall = "late"/' item.toml; apply
    delete_where_possible
    await '! isxctl entity part list -o name | grep .'
    fails 5 'trip: it is a workflow' isxctl restore plan --from backups --service trip
    says 'only a full restore brings back the runs of trip' isxctl restore plan --from backups --only-missing
    says 'unsettled +2 ' isxctl restore plan --from backups --only-missing
    fails 10 'unsettled +2 ' isxctl restore run --from backups --only-missing --yes
}
event_full_restore() { isxctl backup create --to backups; isxctl dev down; new_cluster b 3; isxctl restore run --from backups --yes; }
event_restore_to_a_second() {
    isxctl backup follow --to backups --once; isxctl dev down; new_cluster b 3; isxctl restore run --from backups --at latest --yes
}
event_promotion() {
    isxctl backup follow --to backups --once; isxctl dev down; new_cluster b 3
    isxctl standby follow --from backups --once --yes; isxctl standby promote --from backups --yes
}
event_recovery() { isxctl dev down; new_cluster b 3; isxctl recover run dev/a/n{1,2,3}/isxd.toml --to backups --yes; }
event_recovery_in_place() {
    await '[ "$(holders s-0 | wc -l)" = 5 ]'
    for shard in $(isxctl shard list -o name | grep -vx s-0); do place "$shard" n3 n4 n5; done
    isxctl dev kill n4; isxctl dev kill n5
    isxctl recover run --lost n4,n5 --to backups --confirm n4,n5
}
