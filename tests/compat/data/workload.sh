# Functions that fill and check a cluster of three nodes. They use only what every release's isxctl understands.
isxctl() { command isxctl --timeout 60s "$@"; }
refused() { if "$@"; then return 1; fi; }
shard_of() { isxctl shard find plain "$1" -o json | grep -oE 's-[0-9]+' | head -1; }
has_no_pending() { [ -z "$(isxctl activity list --state pending -o name | grep -v sender-)" ]; }
repeatable_put() { isxctl entity plain put k-$1 --data '{ "n": 1.50, "\u0041": 1e2 }' --request-id r-000000000000000000000000${1}0; }
repeatable_refusal() { isxctl entity plain put k-$1 --data '{}' --if-version 7 --request-id r-000000000000000000000001${1}0; }

create_services() {
    isxctl rebalance auto off --yes
    # be0e491 resends a slow request, and then reports that the service exists.
    for service in advertiser box item plain load; do isxctl service create $service || [ $? = 4 ]; done
    isxctl schema apply --yes -f"$SCHEMAS"/{advertiser,campaign,profile}.toml -f"$REPO"/tests/compat/data/{box,item}.toml
    await 'isxctl entity box put probe --data {} && isxctl entity box get probe | grep price'
    await 'isxctl entity item put probe --data {} && isxctl entity item get probe | grep weight'
}

# Writes one of everything, under keys that end in $1.
fill() {
    isxctl entity advertiser put a-$1 --data '{"name":"acme","country":"de"}'
    isxctl campaign put c-$1 --wait children --data '{ "name": "spring", "advertiser": "a-'$1'", "budget": 100, "channel": "tv",
        "profiles": [{ "key": "p-'$1'", "reach": 7 }, {"key":"locked-'$1'","locked":true}] }'
    isxctl activity reserve profile/p-$1 campaign/c-$1 --resource budget --amount 60 --deadline 1h
    isxctl activity confirm profile/p-$1 campaign/c-$1 1
    isxctl activity reserve profile/p-$1 campaign/c-$1 --resource budget --amount 30 --deadline 1h
    # The locked profile refuses to pause, and the campaign parks that message.
    isxctl campaign patch c-$1 --set status=paused --set paused_because=rain
    await "isxctl campaign get c-$1 | grep problem"
    repeatable_put $1
    refused repeatable_refusal $1
    for n in 1 2 3 4 5 6; do isxctl entity plain patch k-$1 --set p$n=$n; done
    isxctl entity plain put sender-$1 --data '{}' --ttl 20h
    isxctl entity plain put expired-$1 --data '{}' --ttl 1s
    isxctl activity reserve plain/sender-$1 campaign/c-$1 --resource budget --amount 1 --deadline 1h
    isxctl activity park plain/sender-$1 campaign/c-$1 --because test
    isxctl entity plain send sender-$1 --to campaign/c-$1 --action pause
    isxctl entity plain put deleted-$1 --data '{}'
    isxctl entity plain delete deleted-$1 --yes

    # Spellings, a body that two messages share, and refusal texts that end up in rows.
    isxctl entity box put b-$1 --wait children --data '{ "items": [{ "key": "i-'$1'", "size": 1.50 }, {"key":"j-'$1'","dog":true}] }'
    isxctl entity box put flat-$1 --data '{ "note": [ 1.50 ], "items": [{ "key": "flat-'$1'", "size": 1.50 }] }'
    isxctl entity box patch b-$1 --merge - <<< '{ "note": { "n": 2.50 } }'
    isxctl entity box put b-$1 --data "{\"size\": 11.$(printf %0300d 0)}"
    isxctl entity box patch b-$1 --set extra=1
    isxctl entity box send b-$1 --to item/j-$1 --action open
    isxctl activity park profile/p-$1 campaign/c-$1 --because test
    isxctl activity unpark profile/p-$1 campaign/c-$1

    isxctl rule set rule-$1 --service campaign --prefix eu-$1 --even-if-unmet --yes
    isxctl node label n2 rack=r$1
    isxctl service set plain --split-size ${1}GiB --merge-size 0 --yes
    isxctl shard split "$(shard_of k-$1)" --at k-$1 --yes
    isxctl entity plain put z-$1 --data '{}'
    await "has_no_pending && ! isxctl entity plain get expired-$1"
}

# Undoes the split of `fill $1`.
merge() {
    isxctl shard merge "$(shard_of k-$(($1 - 1)))" "$(shard_of k-$1)" --yes
    isxctl entity plain patch z-$1 --set merged=true
}

# After `fill` 1 to 3: prints JSON that an upgrade must not change.
read_all() {
    export ISX_OUTPUT=json
    isxctl entity advertiser get a-1 a-2 a-3
    isxctl campaign get c-1 c-2 c-3
    isxctl profile get {p,locked}-{1,2,3}
    isxctl entity plain get {k,sender,z}-{1,2,3} | sed -E 's/("expires(InMs)?": )[^,]*/\1true/'
    # Only be0e491's `get` shows the stored time of expiry. Later releases estimate it there, and export the stored one.
    { isxctl entity plain export; isxctl entity plain get sender-{1,2,3}; } | sed -nE 's/.*"expires": ?(".{19}).*/\1"/p' | sed -n 1,3p
    isxctl entity box get {b,flat}-{1,2,3}
    isxctl entity item get {i,j,flat}-{1,2,3}
    for key in {k,deleted,expired}-{1,2,3}; do isxctl entity plain history $key; done
    isxctl campaign list --where channel=tv
    isxctl schema list
    isxctl activity list --state parked
    for n in 1 2 3; do isxctl activity ledger --of campaign/c-$n; isxctl activity operations profile/p-$n; done
    for n in 1 2 3; do repeatable_put $n; repeatable_refusal $n 2>&1 | grep -c -m1 "version is not the one.*as answered before"; done
}

# Kills the given processes amid writes and messages. The file `acknowledged` lists keys that must survive.
kill_under_load() {
    touch acknowledged
    for writer in a b c; do
        until [ -e killed ]; do
            key=w-$writer$((++count))
            if command isxctl entity box put $key --data '{ "items": [{"key":"'$key'"}] }' &> /dev/null; then echo $key >> acknowledged; fi
        done &
    done
    await '[ $(wc -l < acknowledged) -ge 60 ]'
    kill -9 "$@"
    touch killed
    wait
}

# Spent money stays spent, open reservations and parked messages can be completed, and schemas still apply.
continue_work() {
    for n in 1 2 3; do
        refused isxctl activity reserve profile/p-$n campaign/c-$n --resource budget --amount 10
        isxctl activity reserve profile/p-$n campaign/c-$n --resource budget --amount 9
        isxctl activity confirm profile/p-$n campaign/c-$n 2
        isxctl profile patch locked-$n --set locked=false
        isxctl activity retry campaign/c-$n profile/locked-$n
        await "isxctl profile get locked-$n | grep rain"
    done
    refused isxctl campaign put c-9 --data '{"budget":-1}'
    await has_no_pending
    for service in box item; do isxctl entity $service get $(cat acknowledged) > /dev/null; done
    isxctl activity audit
}

verify_all() {
    for shard in s-0 $(isxctl shard list -o name); do isxctl shard verify $shard; done
    refused grep -iE 'quarantin|panicked' c/n?/log
}
