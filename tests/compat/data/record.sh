# Usage: record.sh PHASE...
#
# Runs each phase on the stopped be0e491 cluster in `c`, and saves two stores of n1. `PHASE-log` is the store after a kill.
# `PHASE-checkpoint` has the same entries, applied by be0e491 itself. SCHEMAS names that release's examples/schemas.
#
# be0e491.tar.gz has `stores` after the phases `founding`, `writes` and `changes`. A phase that takes over 30 seconds loses the start
# of its log to a checkpoint.
set -eu
. "$REPO/tests/support/prelude.sh"
. "$REPO/tests/compat/data/workload.sh"
trap 'kill -9 $(jobs -p) 2> /dev/null || true' EXIT
start() { isxd run --config c/$1/isxd.toml > /dev/null 2> c/$1/log & }
stop() { kill -$1 $(jobs -p); wait; }

founding() {
    create_services
    # Later releases read these ids as two numbers of one client, and take the second for a late copy.
    isxctl entity plain put id-a --data '{}' --request-id r-000000000000140000000000r4
    isxctl entity plain put id-b --data '{}' --request-id r-000000000000040000000000r4
    isxctl entity plain put wide --data "{$(seq -f '"%g":0' -s , 10001)}"
    isxctl entity plain patch wide --set more=1
    isxctl token create | grep -o "isx-join:[^' ]*" | head -1 | isxd join - --name n4 --listen "$SPARE_ADDRESS" --dir c/n4
}

writes() { fill 1; }

changes() {
    repeatable_put 1
    isxctl entity plain patch k-1 --set later=true
    isxctl activity confirm profile/p-1 campaign/c-1 2
    isxctl activity retry campaign/c-1 profile/locked-1
    isxctl activity skip box/b-1 item/i-1 --because test --confirm box/b-1
    isxctl activity unpark plain/sender-1 campaign/c-1
    isxctl entity box put held --wait children --data '{"items":[{"key":"held-1"},{"key":"held-2"}]}'
    isxctl activity park box/held item/held-1 --because test
    isxctl entity box patch held --set note="x$(printf %0300d 0)"
    isxctl shard freeze s-1 --for 1h --yes
    isxctl shard thaw s-1
    isxctl shard verify s-1
    isxctl node label n3 "long=$(printf %02000d 0)"
    start n4
    await 'isxctl node show n4 | grep -i active'
    isxctl shard move s-2 --from n3 --to n4 --yes
    isxctl op pace "$(isxctl op list --all -o name | tail -1)" fast
    isxctl shard split s-3 --at zz --yes
    isxctl campaign put zzz --data '{"name":"last"}'
    merge 1
}

# Exceeds bounds that later releases have.
limits() {
    create_services
    isxctl entity box put big --wait children --data "{\"items\":[$(seq -f '{"key":"big-%g"}' -s , 20)]}"
    printf '{"note":"%0900000d"}' 0 | isxctl entity box patch big --merge - --wait children
    isxctl entity box put twice --wait children --data '{"items":[{"key":"twice"}]}'
    printf '{"extra":"%0600000d"}' 0 | isxctl entity box patch twice --merge -
    { echo 'service = "load"'; seq -f 'fields.f%g = { type = "string", index = true, default = "x" }' 65; } > load.toml
    isxctl schema apply --yes -f load.toml
    await 'isxctl entity load put indexed --data {} && isxctl entity load get indexed | grep f65'
    await has_no_pending
}

mkdir -p stores
for phase; do
    for node in n1 n2 n3; do start $node; done
    await 'isxctl campaign list && isxctl profile list && isxctl op list'
    $phase
    stop KILL
    cp -r c/n1/data stores/$phase-log
    # Without a quorum, n1 commits nothing new before its next checkpoint.
    rm c/n1/log
    start n1
    await 'grep -q "serves on" c/n1/log'
    touch started
    await '[ c/n1/data/state.redb -nt started ]'
    await 'grep -q "(isx-checkpoint) S" /proc/$!/task/*/stat'
    stop TERM
    cp -r c/n1/data stores/$phase-checkpoint
done
cp c/n1/isxd.toml stores
