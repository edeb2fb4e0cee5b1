isxctl() { command isxctl --timeout 60s "$@"; }
now() { date -u +%FT%T.%3NZ; }
http() { curl -sK "$ISX_DEV_DIR/curl" "${@:2}" "https://isx.internal/v1/$1"; }
# `user NAME [FLAGS]` makes a writer with a context of that name.
user() {
    isxctl user create "$1" --role writer "${@:2}"
    isxctl cert issue "$1" --out "$1"
    local node=$(isxctl node list -o plain --columns ADDRESS | head -1)
    isxctl context add "$1" --endpoint "$node" --ca "$1/ca.pem" --certificate "$1/$1.pem" --key "$1/$1.key"
}
as() { isxctl --context "$@"; }
# `records COUNT DOCUMENT`, where & stands for the number.
records() { seq -w "$1" | sed "s/.*/{\"key\":\"c-&\",\"document\":$2}/"; }
count() { isxctl campaign export -q | grep -c -- "$1" || true; }

family() {
    isxctl service create advertiser --replicas 1
    isxctl schema apply -f "$REPO"/examples/schemas/advertiser.toml -f "$REPO"/examples/schemas/campaign.toml -f "$REPO"/examples/schemas/profile.toml
    isxctl campaign put c-1 --data '{"name":"spring","budget":5000,"profiles":[{"key":"p-1","reach":7}]}' --wait children
    fails 5 'keeps no history' isxctl campaign get c-1 --at 1s
    fails 2 'needs a time' isxctl service set campaign --history-max 1GiB
    says 'off -> 30d, at most 1 GiB' isxctl service set campaign --keep-history 30d --history-max 1GiB
    for service in advertiser profile; do isxctl service set $service --keep-history 30d; done
    user importer; user other
}

earlier_versions() {
    isxctl campaign put e-1 --data '{"name":"a","note":1.10}'
    local between=$(now)
    isxctl campaign patch e-1 --set 'name=<b>' --set note=12345678901234567890
    says '"note":1.10' isxctl campaign get e-1 --at "$between" -o plain
    says '"name":"a"' http campaign/e-1/versions/1
    says '"status":400' http campaign/e-1/versions/0
    says '"version":1,' http "campaign/e-1/at/$between"
    says 'changed +note 1.10 -> 12345678901234567890' isxctl campaign history e-1 --diff
    says '"old":1.10,"new":12345678901234567890' http 'campaign/e-1/timeline?diff=true'
    says isx.version.list/1 isxctl campaign history e-1 -o json
    says '"previousVersion":1,"old":\{"name":"a"' isxctl campaign watch e-1 --from-start --old --limit 2
    fails 5 'reaches back to' isxctl campaign get e-1 --at 31d
    says '"status":410' http campaign/e-1/at/31d
    fails 3 'latest version is 2' isxctl campaign get e-1 --version 3
    for time in 09:10 41; do fails 2 'not a time' isxctl campaign get e-1 --at $time; done
    says 'history +30d, at most 1 GiB' isxctl service show campaign

    fails 4 'is at version 2' isxctl campaign revert e-1 --to 1 --if-version 1
    says 'v3 +as in version 1' isxctl campaign revert e-1 --to 1
    says 'already is' isxctl campaign revert e-1 --to 1

    fails 6 'needs Admin' as importer campaign history e-1 --erase --yes
    fails 13 consent isxctl campaign history e-1 --erase
    fails 3 'no history' isxctl campaign history e-typo --erase --yes
    says 'erased 3 events' isxctl campaign history e-1 --erase --yes
    fails 5 'reaches back to version 3' isxctl campaign get e-1 --version 2
    await 'isxctl audit | grep "EraseHistory.*campaign/e-1"'
}

scopes() {
    user team --scope campaign/t-
    for name in a b; do as team campaign put t-1 --data "{\"name\":\"$name\"}"; done
    says '"a"' as team campaign get t-1 --version 1
    fails 6 scope as team campaign get c-1 --version 1
    fails 6 scope as team campaign history c-1 --diff
    fails 6 'wider|scope' as team campaign watch --all --old --from-start
}

undo_a_family() {
    isxctl activity reserve profile/p-1 campaign/c-1 --resource budget --amount 4000
    isxctl activity confirm profile/p-1 campaign/c-1 1
    isxctl campaign put sender --data '{"name":"sender"}'
    await delivered
    local start=$(now) undo
    as importer campaign delete c-1 --cascade apply --yes --wait children
    as importer campaign put new --data '{"name":"new","profiles":[{"key":"p-2"}]}' --wait children
    as importer campaign put adopted --data '{"name":"new"}'
    isxctl profile put p-3 --data '{"campaign":"adopted"}' --wait children
    as importer campaign commit sender --data '{"patch":{"budget":1},"send":[{"to":"campaign/e-1","action":"pause","data":{"reason":"x"}}]}'
    undo=(isxctl undo --by importer --since "$start")
    fails 3 'no changes by' isxctl undo --by nobody --since "$start"
    fails 5 'reaches back to' isxctl undo --by importer --since 1h
    fails 10 '2 to create again' "${undo[@]}" --dry-run
    fails 13 consent "${undo[@]}"
    fails 3 . isxctl campaign get c-1
    fails 10 'sender +it has had an outside effect: version 2' "${undo[@]}" --yes
    fails 10 'adopted +it has' "${undo[@]}" --yes
    await delivered
    says '"reach":7' isxctl profile get p-1 -o plain
    says '"confirmed": *4000' http campaign/c-1/details
    fails 3 'campaign/new' isxctl campaign get new
    [ "$(isxctl profile list -o name | xargs)" = 'p-1 p-3' ]

    local version=$(isxctl campaign list --prefix c-1 -o plain --columns VERSION)
    isxctl campaign delete c-1 --cascade apply --yes --wait children
    says '2 created again' isxctl campaign revert c-1 --to "$version" --yes
    says '"reach":7' isxctl profile get p-1 -o plain
    fails 5 'outside effect' isxctl campaign revert sender --to 1
    isxctl campaign revert sender --to 1 --force
}

undo_actions() {
    local children='[{"key":"a-1"},{"key":"a-2","status":"paused","paused_because":"legal"}]'
    isxctl campaign put acting --data "{\"name\":\"a\",\"profiles\":$children}" --wait children
    local before=$(isxctl profile export --prefix a- -q) start=$(now)
    same() { [ "$(isxctl profile export --prefix a- -q | sed 's/,"saved".*//')" = "$(sed 's/,"saved".*//' <<< "$before")" ]; }
    as importer campaign patch acting --set status=paused --set paused_because=oops
    says '3 changed' isxctl undo --by importer --since "$start" --yes
    same
    isxctl campaign patch acting --set status=paused --set paused_because=again
    says '3 changed' isxctl campaign revert acting --to 3 --yes
    same

    # Another user pauses the campaign again. What that does to a child is no part of the mistake.
    isxctl campaign patch acting --set status=paused --wait children
    isxctl profile patch a-1 --set status=active
    start=$(now)
    as importer campaign patch acting --set status=active --wait children
    as other campaign patch acting --set status=paused --wait children
    isxctl undo --by importer --since "$start" --yes
    says '"status":"paused"' isxctl profile get a-1 -o plain
    before=$(isxctl profile export --prefix a- -q)

    start=$(now)
    as importer entity advertiser put new --data '{"name":"new"}'
    as importer campaign patch acting --set advertiser=new --wait children
    says '1 to delete' isxctl undo --by importer --since "$start" --dry-run
    says '1 deleted' isxctl undo --by importer --since "$start" --yes

    # The cascade is still under way.
    park campaign/acting profile/a-1
    start=$(now)
    as importer campaign delete acting --cascade apply --yes
    fails 10 'messages to children have not arrived' isxctl undo --by importer --since "$start" --dry-run
    isxctl activity unpark campaign/acting profile/a-1
    await delivered
    isxctl undo --by importer --since "$start" --yes
    same
}

# The parent sends its actions in pages. Every tenth child was paused before.
undo_a_large_family() {
    isxctl campaign put large --data '{"name":"large"}'
    records 10100 '{"campaign":"large"}' | sed '0~10 s/"large"/&,"status":"paused"/' | isxctl profile import - -q > /dev/null
    await delivered
    local start=$(now)
    as importer campaign patch large --set status=paused --set paused_because=oops
    says '10101 changed' isxctl undo --by importer --since "$start" --yes
    isxctl profile export -q > profiles
    [ "$(grep -c '"paused"' profiles)" = 1010 ]
    fails 1 '' grep oops profiles
}

undo_past_deletes() {
    printf '%s\n' 'service = "show"' 'fields.seats = { type = "integer" }' 'fields.title = { type = "string" }' \
        'fields.ends = { type = "timestamp" }' 'pool.seats = {}' 'timer.end.at = "ends"' 'handler.end = {}' > show.toml
    isxctl service create show --replicas 1 --schema show.toml
    isxctl service set show --keep-history 1d
    isxctl service create buyer --replicas 1
    show() { isxctl entity show "$@"; }
    buy() {
        isxctl entity buyer put "$1-$2" --data '{}'
        isxctl activity reserve "buyer/$1-$2" "show/$1" --resource seats --amount "$2"
        isxctl activity confirm "buyer/$1-$2" "show/$1" 1
        await delivered
    }
    sold() { show export -q --prefix "$1" | grep -E "\"confirmed\":\{\"seats\":$2\}"; }
    # No worker runs, so the inbox counts how often timers have fired.
    fired() { [ "$(show inbox "$1" -o json | grep -c '"handler": "end"')" = "$2" ] && [ -z "$(show timers "$1" -o name)" ]; }

    show put twice --data '{"seats":10}'
    show delete twice --yes; show revert twice --to 1
    buy twice 7
    show delete twice --yes
    show revert twice --to 1
    sold twice 7

    show put again --data '{"seats":10}'
    local start=$(now)
    as importer entity show delete again --yes
    as importer entity show put again --data '{"seats":10}'
    buy again 7
    as importer entity show delete again --yes
    says '1 created again' isxctl undo --by importer --since "$start" --service show --yes
    sold again 7

    show put live --data '{"seats":10}'
    buy live 3
    show delete live --yes; show revert live --to 1
    buy live 7
    show patch live --set title=typo
    show revert live --to 1 --force
    sold live 10

    # An import that leaves the amount alone is no reset, which an undo would have to skip.
    show export -q --prefix live | sed 's/"seats":10/&,"title":"typo"/' > live.jsonl
    start=$(now)
    as importer entity show import live.jsonl --ignore saved
    says '1 changed' isxctl undo --by importer --since "$start" --service show --yes
    sold live 10

    start=$(now)
    as importer entity show delete live --yes
    sed '/^pool/d' show.toml | isxctl schema apply -f - --allow-breaking --yes
    says '1 created again' isxctl undo --by importer --since "$start" --service show --yes
    isxctl schema apply -f show.toml
    sold live 10

    # The timer has fired, and its field changes before the delete.
    show put moved --data '{"ends":"2020-01-01T00:00:00Z"}'
    await 'fired moved 1'
    start=$(now)
    as importer entity show patch moved --set ends=2090-01-01T00:00:00Z
    as importer entity show delete moved --yes
    says '1 created again' isxctl undo --by importer --since "$start" --service show --yes
    # The delete had removed its message, so it fires once more.
    await 'fired moved 1'

    # The timer fires between two of the changes.
    show put between --data "{\"ends\":\"$(date -u -d '4 seconds' +%FT%TZ)\"}"
    start=$(now)
    as importer entity show patch between --set title=typo
    await 'fired between 1'
    as importer entity show patch between --set ends=2090-01-01T00:00:00Z
    says '1 changed' isxctl undo --by importer --since "$start" --service show --yes
    fired between 1

    show commit once --data '{"put":{},"timers":[{"name":"t","action":"end","afterSeconds":3600}]}'
    show delete once --yes; show revert once --to 1
    show commit once --data '{"timers":[{"name":"t","action":"end","afterSeconds":0}]}'
    await 'fired once 1'
    # The earlier timer of that name has not fired, so it returns.
    show revert once --to 1 --force
    says '^t$' show timers once -o name

    show commit orphan --data '{"put":{},"timers":[{"name":"t","action":"end","afterSeconds":3600}]}'
    show delete orphan --yes
    sed -i '/end[ .]/d' show.toml
    isxctl schema apply -f show.toml --allow-breaking --yes
    fails 5 'neither a handler' show revert orphan --to 1
    show revert orphan --to 1 --force
}

undo_around_timers_and_erasures() {
    printf '%s\n' 'service = "ad"' 'fields.ends = { type = "timestamp" }' 'fields.n = { type = "integer", default = 0 }' \
        'timer.end.at = "ends"' '[[accept]]' 'call = "end"' 'from = "ad"' 'ops = [{ op = "inc", path = "n", value = 1 }]' > ad.toml
    isxctl service create ad --replicas 1 --schema ad.toml
    isxctl service set ad --keep-history 1d
    isxctl entity ad put ended --data '{"ends":"2020-01-01T00:00:00Z"}'
    await 'isxctl entity ad get ended -o plain | grep \"n\":1'
    fails 5 'outside effect: version 2' isxctl entity ad revert ended --to 1
    for key in erased expired unchanged; do isxctl entity ad put $key --data '{}'; done
    local start=$(now)
    as importer entity ad patch ended --set ends=2090-01-01T00:00:00Z
    as importer entity ad patch expired --set n=5 --ttl 1s
    as importer entity ad patch erased --set n=5
    for key in erased unchanged; do isxctl entity ad history $key --erase --yes; done
    await '! isxctl entity ad get expired'
    fails 10 'ad/erased +its history of that time was erased' isxctl undo --by importer --since "$start" --service ad --yes -o table
    fails 10 '"incomplete": 1,' isxctl undo --by importer --since "$start" --service ad --yes -o json
    says '"n":0' isxctl entity ad get expired -o plain
    says 'expires +20' isxctl entity ad history expired
    await delivered
    says '"ends":"2020-01-01T00:00:00Z".*"n":1|"n":1.*"ends":"2020' isxctl entity ad get ended -o plain
    [ -z "$(isxctl entity ad timers ended -o name)" ]

    isxctl entity ad put lasting --data '{}' --ttl 100h
    start=$(now)
    as importer entity ad put lasting --data '{}' --ttl 1h
    says '1 changed' isxctl undo --by importer --since "$start" --service ad --yes
    says '1 already as before' isxctl undo --by importer --since "$start" --service ad --yes

    # The first run's write gains a default, and still counts as the undo's own.
    start=$(now)
    as importer entity ad patch unchanged --set n=7
    sed -i '1a fields.genre = { type = "string", default = "pop" }\nhandler.lapse = {}' ad.toml
    isxctl schema apply -f ad.toml
    says '1 changed' isxctl undo --by importer --since "$start" --service ad --yes
    says '1 already as before' isxctl undo --by importer --since "$start" --service ad --yes

    isxctl entity ad commit lapsing --data '{"put":{},"timers":[{"name":"lapse","afterSeconds":0}]}'
    await 'isxctl entity ad inbox lapsing | grep lapse'
    start=$(now)
    as importer entity ad delete lapsing --yes
    says '1 created again' isxctl undo --by importer --since "$start" --service ad --yes
    await 'isxctl entity ad inbox lapsing | grep lapse'

    isxctl service set ad --keep-history off --yes
    fails 5 'keeps no history' isxctl entity ad get ended --version 1
    isxctl service set ad --keep-history 1d
    fails 5 'reaches back to' isxctl entity ad get ended --version 1

    start=$(now)
    isxctl service drop ad --with-data --confirm ad
    isxctl service create ad --replicas 1
    isxctl service set ad --keep-history 1d
    fails 5 'reaches back to' isxctl entity ad get ended --at "$start"
    fails 5 'reaches back to' isxctl entity ad get ended --version 1
}

incomplete_repairs() {
    printf '%s\n' 'service = "room"' 'fields.seats = { type = "integer" }' 'pool.seats = {}' 'handler.close = {}' \
        'child_relation.desks = { service = "desk", on_delete = "cascade" }' > room.toml
    printf '%s\n' 'service = "desk"' 'parent_relation.room.service = "room"' > desk.toml
    isxctl schema apply --create -f room.toml -f desk.toml
    for service in room desk; do isxctl service set $service --keep-history 1d; done
    room() { isxctl entity room "$@"; }

    room put r --data '{"desks":[{"key":"erased"},{"key":"kept"}]}' --wait children
    room delete r --yes --wait children
    isxctl entity desk put unrelated --data '{"room":"other"}'
    for key in erased unrelated; do isxctl entity desk history $key --erase --yes; done
    fails 10 'desk/erased +its history of that time was erased' room revert r --to 1 --dry-run
    fails 10 '"incomplete": 2,' room revert r --to 1 --yes -o json
    isxctl entity desk get kept

    for key in buyer sold timed plain; do room put $key --data '{"seats":10}'; done
    isxctl activity reserve room/buyer room/sold --resource seats --amount 4 --deadline 1h
    isxctl activity confirm room/buyer room/sold 1
    room commit timed --data '{"timers":[{"name":"t","action":"close","afterSeconds":3600}]}'
    await delivered
    local start=$(now)
    for key in sold timed plain; do as importer entity room delete $key --yes; room put $key --data '{"seats":10}'; done
    for key in sold timed; do
        fails 10 "room/$key +" isxctl undo --by importer --since "$start" --service room --yes
        room revert $key --at "$start" --yes
    done
    says '3 already as before' isxctl undo --by importer --since "$start" --service room --yes
    says '4 confirmed' isxctl activity ledger --of room/sold
    says '^t$' room timers timed -o name

    # A user who undoes their own changes also selects the writes of their earlier undos.
    room put own --data '{"desks":[{"key":"own"}]}' --wait children
    start=$(now)
    as importer entity room delete own --yes --wait children
    undo_own() { as importer undo --by importer --since "$start" --service room --service desk --yes; }
    says '2 created again' undo_own
    says '2 already as before' undo_own
    as importer entity room commit own --data '{"send":[{"to":"campaign/x","action":"put","data":{"name":"x"}}]}'
    fails 10 'desk/own +its parent is skipped' undo_own
    isxctl entity desk get own
}

# `related PARENT CHILD` creates both services from their files, with history.
related() {
    isxctl schema apply --create -f "$1.toml" -f "$2.toml"
    for service; do isxctl service set "$service" --keep-history 1d; done
}
# Waits for the messages of these entities, in this order.
quiet() { for entity; do await "isxctl activity show $entity -o json | grep '\"outstanding\": 0'"; done; }

actions_on_attach() {
    printf '%s\n' 'service = "team"' 'fields.status.type = "string"' 'child_relation.ads = { service = "ad", on_delete = "cascade" }' \
        '[[action]]' 'name = "inherit"' 'on = ["put", "patch", "attach"]' 'when = { field = "status", changed = true }' 'to = "ads"' \
        'copy = { status = "status" }' > team.toml
    printf '%s\n' 'service = "ad"' 'fields.status.type = "string"' 'parent_relation.team.service = "team"' > ad.toml
    related team ad
    team() { isxctl entity team "$@"; }
    is_restored() {
        quiet ad/own ad/plain team/t
        says '"paused"' isxctl entity ad get own -o plain
        says '"active"' isxctl entity ad get plain -o plain
    }
    team put t --data '{"status":"active","ads":[{"key":"own"},{"key":"plain"}]}' --wait children
    quiet ad/own ad/plain team/t
    isxctl entity ad patch own --set status=paused
    isxctl backup create --to backups
    restore() { isxctl restore run --from backups --service team --service ad --yes; }

    local start=$(now)
    team delete t --yes --wait children
    says '3 created again' isxctl undo --by operator --since "$start" --yes
    is_restored
    says '3 already as before' isxctl undo --by operator --since "$start" --yes
    start=$(now)
    team delete t --yes --wait children
    team revert t --at "$start" --yes
    is_restored
    team delete t --yes --wait children
    says 'missing +3 created' restore
    is_restored
    # The child equals the backup until the parent's action arrives.
    team patch t --set status=paused --wait children
    restore
    is_restored

    fails 3 'team/typo does not exist' team revert typo --at 0s
    printf '%s\n' '[[action]]' 'name = "expel"' 'on = ["attach"]' 'to = "ads"' 'detach = true' >> team.toml
    isxctl schema apply -f team.toml
    start=$(now)
    isxctl entity ad delete own --yes
    quiet ad/own
    says '1 created again' isxctl undo --by operator --since "$start" --yes
    is_restored
    says '"team":"t"' isxctl entity ad get own -o plain
}

actions_that_copy_times() {
    printf '%s\n' 'service = "show"' 'fields.starts.type = "timestamp"' 'fields.name.type = "string"' 'child_relation.seats.service = "seat"' > plain.toml
    printf '%s\n' '[[action]]' 'name = "move"' 'on = ["put", "patch", "attach"]' 'when = { field = "starts", changed = true }' 'to = "seats"' \
        'copy = { starts = "starts" }' | cat plain.toml - > show.toml
    printf '%s\n' 'service = "seat"' 'fields.starts.type = "timestamp"' 'fields.fees = { type = "integer", default = 0 }' \
        'parent_relation.show.service = "show"' 'timer.charge.at = "starts"' \
        'accept = [{ call = "charge", from = "seat", ops = [{ op = "inc", path = "fees", value = 1 }] }]' > seat.toml
    related show seat
    show() { isxctl entity show "$@"; }
    local past=2020-01-01T00:00:00Z start
    postpone() { start=$(now); show patch s --set starts=2090-01-01T00:00:00Z --wait children; }
    undo() { isxctl undo --by operator --since "$start" --yes "$@"; }
    restore() { isxctl restore run --from backups --service show --service seat --yes; }
    # A restored fee could hide a second one, so this counts them in the timeline.
    is_charged_once() {
        says $past show get s -o plain
        says $past isxctl entity seat get a -o plain
        await '[ -z "$(isxctl entity seat timers a -o name)" ]'
        [ "$(isxctl entity seat history a | grep -c 'by timer')" = 1 ]
    }
    show put s --data '{"starts":"'$past'","seats":[{"key":"a","starts":"'$past'"}]}' --wait children
    await 'isxctl entity seat get a -o plain | grep \"fees\":1'
    quiet seat/a show/s
    isxctl backup create --to backups

    postpone
    says '2 changed' undo
    is_charged_once
    postpone
    show revert s --at "$start" --yes
    is_charged_once
    postpone
    restore
    is_charged_once

    sed 's/"seat"/"copy"/; /parent_relation/d; /^service/a fields.show.type = "string"' seat.toml | isxctl service create copy --replicas 1 --schema -
    isxctl restore run --from backups --service seat --as copy --yes
    [ -z "$(isxctl entity copy timers a -o name)" ]
    says '"fees":1' isxctl entity copy get a -o plain

    # A child returns with its own time.
    show put ahead --data '{"starts":"2090-01-01T00:00:00Z","seats":[{"key":"ahead"}]}' --wait children
    quiet seat/ahead show/ahead
    isxctl entity seat patch ahead --set starts=2091-01-01T00:00:00Z
    start=$(now)
    isxctl entity seat delete ahead --yes
    says '1 created again' undo
    says '"starts":"2091-01-01' isxctl entity seat get ahead -o plain
    says 2091-01-01 isxctl entity seat timers ahead -o json
    says '"fees":0' isxctl entity seat get ahead -o plain
    # A child without a time returns without a timer.
    isxctl entity seat put ahead --data '{"show":"ahead"}'
    start=$(now)
    isxctl entity seat delete ahead --yes
    says '1 created again' undo
    [ -z "$(isxctl entity seat timers ahead -o name)" ]

}

# An import overwrites `$1` campaigns, while another user increments every tenth of them again and again.
undo_an_import() {
    records "$1" '{"name":"right &","hits":0}' | isxctl campaign import - -q > /dev/null
    isxctl service set campaign --keep-history 1d
    user importer; user other
    seq -w "$1" | sed -n '0~10 s/.*/{"op":"commit","service":"campaign","key":"c-&","commit":{"ops":[{"op":"inc","path":"hits","value":1}]}}/p' > hits
    (until [ -e stop ]; do as other batch -f hits -q > /dev/null; echo >> rounds; done) &
    local writer=$! start=$(now)
    await '[ -e rounds ]'
    records "$1" '{"name":"wrong"}' | as importer campaign import - -q --yes --merge > /dev/null
    local before=$(wc -l < rounds) code=0
    await "((\$(wc -l < rounds) > $before + 1))"
    time isxctl undo --by importer --since "$start" --yes -o json > undo.json || code=$?
    touch stop; wait $writer
    [ $code = 0 ]
    says "\"revert\": $1," cat undo.json
    [ "$(count '"name":"right')" = "$1" ]
    # The increments since the import stay.
    isxctl campaign export -q | sed -n '0~10 s/.*"hits":\([0-9]*\).*/\1/p' | sort -n | uniq > kept
    (($(head -1 kept) >= $(wc -l < rounds) - before - 1))
    eval "$(sed -n 's/.*"reverse": "\(.*\)".*/\1/p' undo.json) --yes"
    [ "$(count wrong)" = "$1" ]
}
