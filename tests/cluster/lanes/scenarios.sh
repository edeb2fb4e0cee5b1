# Steps of the tests of lanes. They use the functions of `backup/prelude.sh`.
set -E
data=$ISX_DEV_DIR/n1/data
config=$ISX_DEV_DIR/n1/isxd.toml

lane_states() { isxctl top lanes --limit 99 -o plain --columns STATE 2> /dev/null | sort | uniq -c | xargs; }
# The lanes of a service's shards, such as `0 1 2`. A shard whose replicas are in different lanes shows as `0,1,0`.
lanes_of() { isxctl shard list --service "$1" -o plain --columns LANES | sed -E 's/^([0-9]+)(,\1)*$/\1/' | sort -u | xargs; }
scatter() { isxctl shard scatter --service "$1" --goal load --yes --timeout 120s > /dev/null; }
set_lanes() {
    isxctl dev up --lanes "$1" > /dev/null || [ $? = 7 ]
    await "serving && [ \"\$(lane_states)\" = '$(($1 * $(isxctl node list -o name | wc -l))) active' ]"
}
verify_shards() { for shard in $(isxctl shard list -o name); do isxctl shard verify "$shard" --timeout 60s > /dev/null; done; }

fill_lanes() {
    settle; fill 260; contents > contents
    set_lanes "$1"
    [ "$(lanes_of campaign)" = 0 ]
    scatter campaign
    [ "$(lanes_of campaign)" = "0 1 2" ]
    [ "$(contents)" = "$(cat contents)" ]
}

shows_only_hosts() {
    [ "$(isxctl node list -o plain --columns NODE,REPLICAS,LANES | xargs)" = "n1 7 3" ]
    for view in status 'node list' 'shard list' 'shard show s-1' 'shard show s-3' 'shard verify s-1' health 'top shards' 'top nodes'; do
        isxctl $view -o json > view || [ "$view" = health ]
        ! grep -E 'n1/[0-9]|n[0-9]{9}' view || false
    done
    says 'lane  2   active   1 replica   1 leader' isxctl node show n1
    says 'isx_entities +260$' isxctl metrics
    says 'isx_lane_replicas +lane=2 +1$' isxctl metrics
    says 'isx_peers +state=connected +0$' isxctl metrics
    gets() { isxctl metrics | awk '/isx_requests_total.*campaign.*get/ { sum += $NF } END { print sum + 0 }'; }
    before=$(gets)
    for key in a-0000000 m-0000012 z-0000025; do isxctl campaign get $key > /dev/null; done
    [ $(($(gets) - before)) = 3 ]
    fails 3 'is a lane; name its node, n1' isxctl node show n1/2
    says '^n1 is ' isxctl why n1/2
    isxctl backup create --to b --timeout 60s > /dev/null
    says 260 isxctl backup verify --from b
}

refuses_wrong_starts() {
    fails 78 'stop it first' isxd forget-lane 2 --yes --config "$config"
    isxctl dev kill n1
    [ "$(isxd inspect "$data" --export campaign --assume-committed | cksum)" = "$(cat contents)" ]
    start() { env "$@" isxd run --config "$config"; }
    fails 78 'lane 2 still holds replicas.*runtime.lanes to 3' start ISX_RUNTIME_LANES=2 ISX_RUNTIME_DRAIN_LANES=false
    says 'the node has 3 lanes' env ISX_RUNTIME_LANES=2 ISX_RUNTIME_DRAIN_LANES=false isxd check-config --config "$config"
    mv "$data/lanes/2/log.wal" log
    fails 78 'concerns one lane' start
    mv log "$data/lanes/2/log.wal"
    swap() { mv "$data/lanes/1" one; mv "$data/lanes/2" "$data/lanes/1"; mv one "$data/lanes/2"; }
    swap; fails 78 'store of another lane' start; swap
    fails 78 '3 lanes need at least 384 MiB' start ISX_RUNTIME_MEMORY=256MiB
    fails 78 'from 1 to 256' start ISX_RUNTIME_LANES=0
    fails 78 'still has a store' isxd forget-lane 2 --yes --config "$config"
    mv "$data/lanes" away
    fails 78 'lane 1 has no store' start
    fails 78 'lane 1 has no store' isxd check-config --config "$config"
    says 'lane 2 is left out' isxd inspect "$data"
    # Without the list, the cluster's directory still knows the lanes.
    mv "$data/lanes.json" list
    fails 74 'has no store' start
    [ ! -e "$data/lanes" ]
    rm "$data/lanes.json"; mv away "$data/lanes"
    fails 78 'lane 2 still holds replicas' start ISX_RUNTIME_LANES=2 ISX_RUNTIME_DRAIN_LANES=false
    isxctl dev start n1 || [ $? = 7 ]
    [ "$(contents)" = "$(cat contents)" ]
}

# Needs three nodes. n3 loses the open files of one lane.
deletes_a_running_lane() {
    isxctl rebalance auto off --yes
    isxctl service create one --replicas 1
    set_lanes 2
    local shard=$(isxctl shard list --service one -o name | head -1) lane=$ISX_DEV_DIR/n3/data/lanes/1
    holder() { isxctl shard list --service one -o plain --columns REPLICAS | head -1 | grep -o 'n[0-9]'; }
    move_to() { [ "$(holder)" = "$1" ] || isxctl shard move "$shard" --from "$(holder)" --to "$1" --yes --timeout 60s "${@:2}"; }
    move_to n1
    await 'isxctl node ok-to-stop n2'
    mv "$lane" away
    await '! isxctl node ok-to-stop n2'
    fails 5 n3 isxctl node ok-to-stop n2
    fails 5 ISX-1504 move_to n3
    mv away "$lane"
    await 'isxctl node ok-to-stop n2'
    await 'move_to n3 --dry-run'
}

loses_and_regains_a_lane() {
    isxctl dev kill n1; mv "$data/lanes/2" away
    isxd forget-lane 2 --yes --config "$config"
    isxctl dev start n1 || [ $? = 7 ]
    await '{ isxctl health -o name || true; } | grep SHARD_NO_QUORUM'
    says 'lane  2   lost$' isxctl node show n1
    { isxctl health || true; } | grep 'n1: lane 2 is lost'
    [ "$(isxctl top lanes --limit 1 -o plain --columns STATE)" = lost ]
    says 'lost +- *$' isxctl top lanes --limit 1 --columns STATE,REPLICAS
    says 'n1 has lost the files of lane 2' isxctl why SHARD_NO_QUORUM
    isxctl dev kill n1; cp -a away "$data/lanes/2"
    isxctl dev up --lanes 3 > /dev/null
    [ "$(contents)" = "$(cat contents)" ]
}

lowers_and_raises() {
    set_lanes 2
    await '[ ! -e "$data/lanes/2" ]'
    ! isxctl events | grep refusal || false
    await 'grep removed "$data/lanes.json"'
    isxctl dev kill n1; mv away "$data/lanes/2"
    fails 78 'put back after its lane had been replaced' isxd run --config "$config"
    rm -r "$data/lanes/2"; set_lanes 2
    [ "$(contents)" = "$(cat contents)" ]
    set_lanes 3; scatter campaign
    [ "$(lanes_of campaign)" = "0 1 2" ]
    [ "$(contents)" = "$(cat contents)" ]
}

start_bench() {
    isxctl service create load --presplit 8 --timeout 60s > /dev/null; scatter load
    [ "$(lanes_of load)" = "0 1 2 3" ]
    # A background job of a shell ignores SIGINT unless it is reset.
    setsid bash -c 'env --default-signal=INT isxctl bench --service load --verify --rate 200 --keys 2000 --duration 1h --timeout 60s &
        echo $! > bench.pid; wait $!; echo $? > bench.code' > bench.log 2>&1 < /dev/null &
}
finish_bench() { kill -INT "$(cat bench.pid)"; await '[ -s bench.code ]'; cat bench.log; [ "$(cat bench.code)" = 0 ]; ! grep ^cpu bench.log; }

split_and_merge() {
    for service in account load; do
        shards() { isxctl shard list -o name --service $service; }
        isxctl shard split "$(shards | tail -1)" --at "$([ $service = load ] && echo zz || echo a-50)" --yes --timeout 60s
        scatter $service
        # The first two shards are in different lanes.
        says 'first moves between lanes: n[0-9]' isxctl shard merge $(shards | head -2) --dry-run
        isxctl shard merge $(shards | head -2) --yes --timeout 120s
    done
}

kill_and_start() {
    isxctl dev kill "$1"; await 'finding NODE_DOWN'
    isxctl dev start "$1" || [ $? = 7 ]; await serving
}

drain_to_new_node() {
    isxctl dev add --zone b; set_lanes 4
    drainable n2; isxctl node drain n2 --yes --timeout 120s
    [ "$(isxctl node list -o plain --columns LEADERS --filter NODE=n2)" = 0 ]
    isxctl node leave n2 --confirm n2 --timeout 200s
    await '[ "$(isxctl node list -o name | xargs)" = "n1 n3 n4" ]'
}

lose_a_lane() {
    [ "$(isxctl top lanes -o plain --columns NODE,LANE,REPLICAS | awk '$1 == "n1" && $2 == 2 { print $3 }')" -gt 0 ]
    isxctl dev kill n1; rm -r "$data/lanes/2"
    fails 78 'isxd forget-lane 2' isxd run --config "$config"
    isxd forget-lane 2 --yes --config "$config"
    isxctl dev start n1 || [ $? = 7 ]
    await 'serving && [ "$(lane_states)" = "12 active" ]'
}

recover_from_two_hosts() {
    survivors=$(echo "$ISX_DEV_DIR"/n{1,3}/isxd.toml)
    [ "$(isxctl recover plan $survivors -o json | grep mayBeLost | sort -u | xargs)" = "mayBeLost: nothing," ]
    new_cluster recovered 1
    isxctl recover run $survivors --to salvaged --yes --timeout 60s
}

spreads_under_load() {
    isxctl service create load --replicas 1 --timeout 60s > /dev/null
    isxctl bench --service load --rate 50 --duration 20s > /dev/null
    [ "$(lanes_of load)" = 0 ]
    # Many small puts saturate the lane. Large ones would saturate the client and the disk first.
    isxctl bench --service load --clients 1024 --keys 20000 --duration 1h > /dev/null 2>&1 &
    trap "kill $!" EXIT
    await '[ "$(lanes_of load)" = "0 1" ]'
}

serves_with_a_partial_map() {
    settle; fill 260; contents > contents
    set_lanes 11; scatter campaign
    directory=$(isxctl shard list -o plain --columns REPLICAS --filter SHARD=s-0)
    outside=$(isxctl node list -o name | while read -r node; do grep -qw "$node" <<< "$directory" || echo "$node"; done)
    endpoint=$(isxctl node list -o plain --columns ADDRESS --filter NODE="$outside")
    via() { isxctl --endpoint "$endpoint" --timeout 60s "$@"; }
    # After a restart it has no cached routes.
    kill_and_start "$outside"
    via shard split s-1 --at a-0000100 --yes
    [ "$(via campaign export -q | cksum)" = "$(cat contents)" ]
    await '[ "$(via shard list -o name | wc -l)" = 8 ]'
    via backup create --to b > /dev/null
    says 260 isxctl backup verify --from b
    isxctl dev down > /dev/null
    isxctl dev start "$outside" || [ $? = 7 ]
    await 'via shard list -o json | grep "lacksShards.: true"'
    fails 7 'the services are not known' via service list
}
