# Fills a one-node cluster, kills the node, and prints its files as an archive. Runs in an empty folder.
set -eu
exec 3>&1 >&2
# The test waits for the node to register a new address, so this one must differ.
ISX_ENDPOINT=${ISX_ENDPOINT/127.0.0.1/127.0.0.2}
start() {
    ISX_HTTP_PLAIN=$ISX_ENDPOINT isxd run --config c/n1/isxd.toml 2>> log 3>&- &
    node=$!
    await 'isxctl campaign list'
}
await() { timeout 120 bash -c "until $1; do sleep 0.1; done"; }
trap 'kill -9 $node ${workers:-} 2> /dev/null || true' EXIT

source "$REPO/tests/compat/inputs/level-2.sh"
source "$REPO/tests/compat/inputs/level-3.sh"

# Writes one of everything, under keys that end in $1.
fill() {
    isxctl entity advertiser put a-$1 --data '{"name":"acme","country":"de"}'
    isxctl campaign put c-$1 --wait children --data '{"name":"spring","advertiser":"a-'$1'","budget":100,"channel":"tv",
        "profiles":[{"key":"p-'$1'","reach":7},{"key":"locked-'$1'","locked":true}]}'
    isxctl activity reserve profile/p-$1 campaign/c-$1 --resource budget --amount 60 --deadline 1h
    isxctl activity confirm profile/p-$1 campaign/c-$1 1
    isxctl activity reserve profile/p-$1 campaign/c-$1 --resource budget --amount 30 --deadline 1h
    # The locked profile refuses to pause, and the campaign parks that message.
    isxctl campaign patch c-$1 --set status=paused --set paused_because=rain
    await "isxctl campaign get c-$1 | grep problem"
    isxctl entity plain put k-$1 --data '{ "n": 1.50 }' --request-id r-000000000000000000000000${1}0
    for n in 1 2 3 4 5 6; do isxctl entity plain patch k-$1 --set p$n=$n; done
    isxctl entity plain put sender-$1 --data '{}' --ttl 20h
    isxctl activity reserve plain/sender-$1 campaign/c-$1 --resource budget --amount 1 --deadline 1h
    isxctl activity park plain/sender-$1 campaign/c-$1 --because test
    isxctl entity plain send sender-$1 --to campaign/c-$1 --action pause
    isxctl entity plain put deleted-$1 --data '{}'
    isxctl entity plain delete deleted-$1 --yes
    for n in 1 2 3; do isxctl entity hashed put h-$1$n --data '{}'; done
    fill_level_2 $1
    fill_level_3 $1
    isxctl user create user-$1 --role viewer
    isxctl rule set rule-$1 --service campaign --prefix eu-$1 --even-if-unmet --yes
    isxctl shard split s-1 --at c-$((4 - $1)) --yes
}

work() { curl -fsS -H "authorization: Bearer $TOKEN" --json "$1" $GATEWAY/v1/_work; }

isxctl cluster init --name compat --nodes "n1=$ISX_ENDPOINT" --presplit 1 --out c
printf '\n[runtime]\nlanes = 2\n' >> c/n1/isxd.toml
start
await "isxctl top lanes -o plain | grep -c active | grep -x 2"
export GATEWAY=http://$ISX_ENDPOINT TOKEN
TOKEN=$(isxctl token create --http --role admin | sed -nE 's/.*"line": "(.*)".*/\1/p')
for service in advertiser dropped 'plain --cuts m' 'hashed --key-order hashed --presplit 2'; do
    isxctl service create $service --replicas 1
done
isxctl schema apply --yes -f "$REPO"/examples/schemas/advertiser.toml -f "$REPO"/examples/schemas/campaign.toml \
    -f "$REPO"/examples/schemas/profile.toml
isxctl service drop dropped --confirm dropped
create_level_2
create_level_3
fill 1
# Enough bytes for several blocks.
for n in $(seq 10 49); do printf '{"key":"bulk-%s","document":{"text":"%03000d"}}\n' $n $n; done > bulk.jsonl
isxctl entity plain import bulk.jsonl
open_runs signal child
for service in desk hashed py-trip ts-trip; do isxctl shard scatter --service $service --goal load --yes; done
# The collector leaves, and the shards keep all later writes in their journals.
isxctl backup follow --to backups --once
# The first half goes into a checkpoint. The second half stays in the log.
touch filled
await "[ c/n1/data/state.redb -nt filled -a c/n1/data/lanes/1/state.redb -nt filled ]"
fill 2
date -u +%FT%T.%3NZ > backups.time
isxctl entity plain delete bulk-10 --yes
isxctl shard merge $(isxctl shard list --service plain -o name) --yes
isxctl shard split s-2 --at m --plan-out split.plan
open_runs cancel step timer
kill -9 $node $workers
wait $node || true
trap - EXIT

# The test issues new certificates.
truncate -s 0 c/*.pem c/*.key c/n1/*.pem c/n1/ca.key
sed -i "s|$PWD/||; s|$ISX_ENDPOINT|ADDRESS|" contexts.toml c/n1/isxd.toml
mkdir examples clients
cp revoked-1/scoped-1.key clients
cp "$REPO"/examples/configs/{single-node,three-nodes-n1,five-nodes-n1}.toml examples
tar -c --sparse --owner=0 --group=0 --numeric-owner c clients contexts.toml examples split.plan backups{,.time} ./*-step-key | gzip -9n >&3
