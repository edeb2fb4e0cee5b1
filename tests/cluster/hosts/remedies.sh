# Eighteen faults. Each function causes one, requires its true cause, follows the advice, and requires a healthy cluster.

# `diagnosed OBJECT CAUSE ADVICE` waits until `isxctl why` gives both, which are patterns. It leaves the whole advice in $advice.
diagnosed() {
    object=$1 cause=$2 wanted=$3
    await 'isxctl why $object > why.txt 2>&1; grep -qE "$cause" why.txt && advice=$(sed -n "s/^next  *//p" why.txt | grep -E -m1 "$wanted")'
}
follow() { eval "$advice $*"; }
resolved() { await 'isxctl why $object > why.txt 2>&1 && ! grep -qE "$cause" why.txt'; healthy; }

frozen_shard() {
    isxctl shard freeze s-1 --for 1h
    diagnosed campaign/c-1 FROZEN '^isxctl'
    follow; resolved
}

message_to_frozen_shard() {
    isxctl shard freeze s-4 --for 1h
    isxctl campaign send c-1 --to profile/p-1 --action merge --data '{}'
    diagnosed 'campaign/c-1 profile/p-1' FROZEN '^isxctl shard'
    follow; await delivered; resolved
}

parked_pair() {
    park campaign/c-1 profile/p-1
    isxctl campaign send c-1 --to profile/p-1 --action merge --data '{}'
    diagnosed 'campaign/c-1 profile/p-1' MESSAGES_PARKED '^isxctl'
    follow; await delivered; resolved
}

paused_operation() {
    isxctl shard freeze s-2 --for 1h
    isxctl shard merge s-1 s-2 --yes --no-wait
    isxctl op pause "$(newest_op merge)"
    isxctl shard thaw s-2
    diagnosed "$(newest_op merge)" OPERATION_PAUSED '^isxctl'
    follow; await idle; resolved
}

corrected_replicas() {
    isxctl service create small --timeout 60s
    isxctl shard set-replicas --service small 1 --confirm small --no-wait
    isxctl service set small --replicas 3 --yes
    [ -z "$(isxctl op list -o name --filter KIND=set-replicas)" ]
    says '3 copies each' isxctl service show small
    healthy
}

# The wait is shorter than `heal-after`, so the node does not count as lost.
merge_beside_a_dead_node() {
    isxctl rebalance auto off --yes; isxctl dev add --zone b; await serving
    isxctl dev kill n2; await 'finding NODE_DOWN'
    isxctl shard merge s-1 s-2 --yes --no-wait
    await 'isxctl op show "$(newest_op merge)" | grep "n2, which is down"'
    isxctl node leave n2 --confirm n2 --no-wait
    await idle
    says 'done' isxctl op list --all -o plain --columns STATE --filter KIND=merge
    says 'done' isxctl op list --all -o plain --columns STATE --filter KIND=leave
    says spring isxctl campaign get c-1 --timeout 60s
}

forgotten_drain() {
    drainable n2; isxctl node drain n2 --yes
    diagnosed n2 DRAINED '^isxctl'
    follow; resolved
}

impossible_rule() {
    isxctl rule set wide --service campaign --copies 5 --zones 5 --yes --even-if-unmet
    diagnosed '' 'RULE_UNMET' '^isxctl'
    says 'needs 5 nodes' isxctl why s-1
    follow --confirm wide; resolved
}

full_disk() {
    isxctl dev chaos full-disk n2
    diagnosed '' DISK_FULL 'free space on the disk of n2'
    isxctl dev chaos heal; resolved
}

slow_disk() {
    isxctl dev chaos slow-disk n2; puts 5 c-2
    diagnosed n2 DISK_SLOW 'relieve or replace the disk of n2'
    isxctl dev chaos heal; resolved
}

# Needs a fourth node.
move_beside_slow_followers() {
    local from to node before
    from=$(leader s-1)
    to=$(comm -23 <(isxctl node list -o name | sort) <(isxctl shard show s-1 | grep -oE '\bn[0-9]\b' | sort -u))
    isxctl bench --service campaign --clients 2 --rate 4 --duration 10m > /dev/null 2>&1 &
    for node in $(isxctl node list -o name | grep -vE "$from|$to"); do isxctl dev chaos slow-disk $node; done
    await '[ "$(isxctl health -o name | grep -c DISK_SLOW)" = 2 ]'
    before=$(cat dev/n*/log | grep -c ' s-1 .*is leader')
    isxctl shard move s-1 --from $from --to $to --yes --no-wait
    await 'idle || isxctl op show $(newest_op move) | grep "disk of n. is slow"'
    (($(cat dev/n*/log | grep -c ' s-1 .*is leader') <= before + 1))
    isxctl dev chaos heal; kill $!
    await idle
    says done isxctl op list --all -o plain --columns STATE --filter KIND=move
}

wrong_clock() {
    isxctl dev time n2 --ahead 1m
    diagnosed n2 CLOCK 'synchronize the clock of n2'
    isxctl dev time n2 --ahead 0s; resolved
}

cut_link() {
    isxctl dev chaos cut n3 --from n1
    diagnosed '' LINK_DOWN 'allow UDP between (n1 and n3|n3 and n1)'
    isxctl dev chaos heal; resolved
}

stopped_process() {
    kill -STOP "$(isxctl dev status -o plain --columns PROCESS --filter NODE=n2 | tr -dc 0-9)"
    diagnosed '' 'suspended or hung' 'restart isxd on n2'
    restart n2; resolved
}

# The repair is automatic. A stopped node delays it, so that the cause can be seen.
damaged_copy() {
    isxctl dev kill n3; write
    isxctl dev chaos damage n2 --shard s-1
    diagnosed s-1 'REPLICA_DAMAGED.*on n2' 'start isxd on n3'
    start n3; resolved
    await 'isxctl shard verify s-1 --timeout 60s'
}

no_signer() {
    for node in n1 n2; do sed -i /^ca_key/d dev/$node/isxd.toml; restart $node; done
    diagnosed '' 'SIGNERS_FEW.*no node holds' 'ca.key'
    says 'warning: no node with the CA key' isxctl node add --name n4 --timeout 60s
    for node in n1 n2; do configure $node tls ca_key ca.key; restart $node; done
    resolved
}

wrong_address_of_member() {
    configure n3 node advertise "${spare[3]}"; restart n3
    diagnosed '' ADDRESS_UNREACHABLE 'correct node.advertise on n3 and restart'
    configure n3 node advertise "$(setting n3 node.listen)"; restart n3
    resolved
}

all_addresses_changed() {
    local n old=()
    for n in 1 2 3; do
        isxctl dev kill n$n
        old+=("$(setting n$n node.listen)")
        configure n$n node listen "${spare[n - 1]}"; configure n$n node advertise "${spare[n - 1]}"
        sed -i "s/${old[n - 1]}\"/${spare[n - 1]}\"/" contexts.toml
    done
    for n in 1 2 3; do start n$n; done
    diagnosed '' ADDRESS_CHANGED 'put the new addresses into bootstrap.nodes'
    for n in 0 1 2; do sed -i "/^address/s/${old[n]}\"/${spare[n]}\"/" dev/n?/isxd.toml; done
    for n in 1 2 3; do restart n$n; done
    resolved
    echo "${old[0]}" > vacated
}

wrong_address_at_join() {
    isxctl node add --name n4 --no-approval | isxd join --name n4 --listen "${spare[3]}" --advertise "$(cat vacated)" --dir dev/n4
    start n4
    diagnosed '' ADDRESS_UNREACHABLE 'correct node.advertise on n4 and restart'
    configure n4 node advertise "${spare[3]}"; restart n4
    await 'is_member n4 active'; resolved
}

# The host returns at its old address.
old_disk_image() {
    local address
    address=$(setting n3 node.listen)
    isxctl dev kill n3; cp -r dev/n3/data image; start n3
    puts 50 'd-&'; await serving; isxctl shard verify s-1 --timeout 60s
    isxctl dev kill n3; rm -r dev/n3/data; mv image dev/n3/data; isxctl dev start n3 || true
    diagnosed '' NODE_REFUSED '^isxctl node'
    isxctl dev kill n3 || true; rm -r dev/n3
    follow --no-approval | isxd join --name n4 --zone c --listen "$address" --dir dev/n4
    start n4
    await '[ "$(isxctl node list -o name --filter MEMBERSHIP=active | xargs)" = "n1 n2 n4" ] && idle'
    resolved
}

two_wiped_disks() {
    for node in n2 n4; do isxctl dev kill $node; rm -r dev/$node/data; fails 78 . isxd run --config dev/$node/isxd.toml; done
    diagnosed '' DATA_MISSING 'isxctl recover'
    fails 1 '' grep 'start isxd' why.txt
    isxctl dev kill n1
    export ISX_DEV_DIR=$HOME/new/dev ISX_CONFIG=$HOME/new.toml
    isxctl dev up || [ $? = 7 ]; await serving
    isxctl recover run dev/n1/isxd.toml --to recovered --yes
    resolved
}
