# The steps of `killed.rs`.
export SCHEMAS=~/old/source/examples/schemas
. "$REPO/tests/compat/data/workload.sh"

found() { restart old n1 n2; cutting n3.cut restart old n3; await serving; create_services; }

# n3 falls behind. A restart delays n2's checkpoint, so n1 and n2 stop at different applied indexes.
lose_n3() {
    crash n3 n2; restart old n2
    touch mark; await '[ c/n1/data/state.redb -nt mark ] && isxctl campaign list'
}

on_channel() { isxctl campaign list --where channel=$1 -o name; }
receivers() { for service in profile campaign.by-channel; do isxctl shard list --service $service -o name; done; }

# Leaves a message and three index updates pending, because their receivers are frozen.
hold_messages() {
    for key in moved gone; do isxctl campaign put $key --data '{"name":"x","channel":"print"}'; done
    await 'is "gone moved" on_channel print'
    for shard in $(receivers); do isxctl shard freeze $shard --for 1h --yes; done
    isxctl campaign put new --data '{"name":"x","channel":"radio","profiles":[{"key":"child","region":"north","reach":5}]}'
    isxctl campaign patch moved --set channel=radio
    isxctl campaign delete gone --yes
    messages_are_pending
}

messages_are_pending() {
    says 'campaign/new.*profile/child' isxctl activity list --state pending -o plain
    for key in new moved gone; do says "campaign/$key.*campaign.by-channel" isxctl activity list --state pending -o plain; done
    fails 3 . isxctl profile get child
    is '' on_channel radio
}

messages_arrive() {
    await has_no_pending
    await 'is "moved new" on_channel radio && is child isxctl profile list --where region=north -o name'
    await "isxctl campaign get new -o json | grep '\"reach\": 5'"
    await '! finding INDEX_UNBUILT'
    for index in campaign.by-channel profile.by-region; do isxctl index verify $index; done
}

release_messages() {
    messages_are_pending
    for shard in $(receivers); do isxctl shard thaw $shard; done
    messages_arrive
    says '"version": 1,' isxctl profile get child -o json
}

# The last log indexes of a stopped node, read from a copy of its files.
log_ends() { rm -rf copy; cp -r c/$1/data copy; ./isxd-new inspect --config c/$1/isxd.toml copy --json | grep '"last'; }
logs_differ() { local ahead behind; ahead=$(log_ends $1); behind=$(log_ends $2); [ "$ahead" != "$behind" ]; }

# The nodes named here run, and have risen to level 3. The others are dead.
serves_at_level_3() {
    await "has_level 3 $#"
    isxctl entity plain commit 0 --data '{"put":{"n":1}}'
    isxctl service set plain --keep-history 1d --yes
    isxctl service create later --schema - <<< 'service = "later"
        fields.n = { type = "integer", default = 7, index = true }'
    await 'isxctl entity later put a --data {} && is a isxctl entity later list --where n=7 -o name'
}

# A converted cluster of be0e491 needs no operator.
reach_level_4() {
    await serving
    if [ ! -e c/n2/data/log.redb ]; then await 'has_level 3 3'; finalize; fi
    await 'has_level 4 3'
}

kill_all() { kill_under_load $(pids n1 n2); reap n1 n2; logs_differ n1 n3; }

open_without_n3() { restart new n1 n2; await 'has_level 3 2'; release_messages; }

work_without_n3() { serves_at_level_3 n1 n2; continue_work; fails 5 'n3 does not answer' finalize; }

# The release can still open the files of n1 only if it is the previous one, and only until the upgrade is finalized.
# n1 also does without the old store of be0e491.
bring_n3_back() {
    refuses_n1() { restart stop n1; fails 80 'has format' ./isxd-old run --config c/n1/isxd.toml; }
    if [ $1 != 25c77517 ]; then refuses_n1; rm -rf c/n1/data/{log.redb,*.be0e491}; restart new n1; fi
    restart new n3; reach_level_4; verify_all
    [ $1 != 25c77517 ] || refuses_n1
}

restore() {
    restart stop n1 n2 n3; new_cluster restored 1
    isxctl restore run --from backups --yes
    messages_arrive
}

# The left shard's leader, n2, waits until every node has confirmed the seal. n3 cannot reach it, but is up for the conductor on n1.
kill_during_merge() {
    isxctl shard split "$(shard_of k)" --at k --yes
    local left=$(shard_of a) right=$(shard_of z)
    for key in a z; do isxctl entity plain put $key --data '{"n":1}'; done
    lead n1 s-0 $right; lead n2 $left; await 'idle && serving'
    ports n2 > n3.cut
    isxctl shard merge $left $right --yes --no-wait &
    await "grep -q '$right stands still for $left' c/n2/log"
    crash n1 n2 n3; wait $! || true
    # The seal is the last that any node has logged of that shard.
    grep -hw $right c/n?/log | sort | tail -1 | grep 'stands still'
    cp -a c killed
}

# Opens a fresh copy of the killed cluster with these nodes, and then with all.
open_sealed() {
    rm -r c; cp -a killed c; restart new "$@"
    for key in a z; do await "isxctl entity plain get $key"; isxctl entity plain patch $key --set n=2 --if-version 1; done
    (($# == 3)) || serves_at_level_3 "$@"
    for node in n1 n2 n3; do [ -e c/$node/pid ] || restart new $node; done
    reach_level_4; await idle
    [ $(shard_of a) = $(shard_of z) ] || isxctl shard merge $(shard_of a) $(shard_of z) --yes
    is 'a z' isxctl entity plain list --from a --to zz -o name
    verify_all; crash n1 n2 n3
}
