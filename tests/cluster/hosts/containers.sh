# The entry point of the image, without a container runtime. Each folder stands for a volume.

prepare() { isxctl dev down; }
setup() {
    isxctl container init > isx.secret
    export ISX_SECRET=$PWD/isx.secret ISX_PEERS=a=${spare[0]},b=${spare[1]},c=${spare[2]} ISX_CONFIG=$PWD/a/client/contexts.toml
    trap 'kill $(jobs -p) 2> /dev/null; wait' EXIT
}
declare -A pid port=([a]=0 [b]=1 [c]=2)
# A reserved port is free for TCP as well.
up() { ISX_NODE_NAME=$1 ISX_HTTP_LISTEN=${spare[${port[$1]}]} isxctl container run --dir "$1" > "$1.log" 2>&1 & pid[$1]=$!; }
down() { kill "${pid[$1]}"; wait "${pid[$1]}"; }
logs() { await "grep -q '$2' $1.log"; }
ids() { isxctl node list -o plain --columns ID --filter MEMBERSHIP=active | sort | xargs; }

form_cluster() {
    setup
    up a; up b
    logs a 'c does not answer'
    isxctl container init > other.secret
    ISX_SECRET=other.secret up c
    logs a 'c has another secret'
    down c; up c
    for name in a b c; do logs $name 'is running'; done
    await serving; write
}

three_containers() {
    form_cluster
    fails 17 'another container uses it' env ISX_NODE_NAME=a isxctl container run --dir a
    down b
    fails 17 'belongs to the node `b`' env ISX_NODE_NAME=c isxctl container run --dir b
    rm -r b; up b
    logs b 'replaces n2'
    await '[ "$(ids)" = "n1 n3 n4" ] && idle'
    down a; up a; logs a 'is running'
    healthy
}

two_lost_volumes() {
    form_cluster
    for name in a b c; do down $name; done
    mv b b.old; rm -r c
    up b; up c
    logs b 'a does not answer'; logs c 'a does not answer'
    test ! -e b/isxd.toml -a ! -e c/isxd.toml
    up a; logs c 'isxctl recover'
    await 'isxctl health | grep "container that has not started isxd"'
    down b; rm -r b; mv b.old b; up b
    logs c 'replaces n3'
    await '[ "$(ids)" = "n1 n2 n4" ] && idle'
    healthy
}

# The secret gives both clusters the same id and CA. The first one has removed n2, which is a member of the second.
volume_of_an_earlier_cluster() {
    form_cluster
    down b; rm -r b; up b
    await '[ "$(ids)" = "n1 n3 n4" ] && idle'
    for name in a b c; do down $name; done
    mv c c.old; rm -r a b
    says 'n3' isxctl recover plan c.old
    for name in a b c; do up $name; done
    for name in a b c; do logs $name 'is running'; done
    await serving; write; healthy
    fails 5 'need a new secret' isxctl recover run c.old --to recovered --yes
    down c; mv c c.new; cp -a c.old c; up c
    logs b 'cannot connect to n3: it is not who it should be'
    down c; rm -r c; mv c.new c; up c
    healthy
    [ "$(ids)" = "n1 n2 n3" ]
}

volume_lost_during_its_replacement() {
    form_cluster
    # Enough shards that the replacement outlasts the first new volume.
    isxctl service create wide --presplit 12
    down b; rm -r b; up b
    await 'isxctl op list | grep "n2 with n4"'
    down b; rm -r b
    says 'n2 with n4' isxctl op list
    up b; logs b 'replaces n4'
    await '[ "$(ids)" = "n1 n3 n5" ] && idle'
    healthy
}

successor_that_never_started() {
    form_cluster
    down b; rm -r b
    await 'line=$(isxctl node add --replaces b --name b --no-approval)'
    isxd join --name b --listen "${spare[1]}" --dir b <<< "$line"
    rm -r b; up b; logs b 'replaces n4'
    await '[ "$(ids)" = "n1 n3 n5" ] && idle'
    healthy
}

founded_apart() {
    setup
    ISX_PEERS=a=${spare[0]} up a; ISX_PEERS=b=${spare[1]} up b
    logs a 'is running'; logs b 'is running'
    down b
    fails 17 'a at .* belongs to another cluster' env ISX_NODE_NAME=b isxctl container run --dir b
    isxctl container init > other.secret
    down a
    fails 17 'ISX_SECRET belongs to another cluster' env ISX_SECRET=other.secret ISX_NODE_NAME=a isxctl container run --dir a
    # The other cluster appears later.
    up a; logs a 'is running'
    ISX_PEERS=b=${spare[1]} up b
    logs a 'belongs to another cluster'
}
