# One example of each kind of state in docs/reference/survival.md. `probe_NAME` prints what is left of it, and nothing if it is gone.
isxctl() { command isxctl --timeout 60s "$@"; }
item() { isxctl entity item "$@"; }
work() { curl -fsSK "$ISX_DEV_DIR/curl" --json "$1" https://isx.internal/v1/_work; }
stream() { curl -sNK "$ISX_DEV_DIR/curl" -m 1 -H 'accept: text/event-stream' "$@" 'https://isx.internal/v1/item?key=stream' || true; }
member() { grep -oE "\"$1\": ?(\"[^\"]*\"|[0-9]+)" | head -1; }
# Ids that isxctl has made. An id of the caller's own would keep its entity from being reclaimed for a day.
[ ! -e ids ] || { read -r REQUEST && read -r CALL; } < ids

create_services() {
    for service in item part buyer; do isxctl service create $service --presplit 1; done
    isxctl schema apply --yes -f item.toml -f part.toml
    await 'item put probe --data {} && item get probe | grep fees'
}

create_states() {
    create_services
    item put document --data '{"note":"kept"}'
    item put past --data '{"note":"earlier"}'
    for n in 1 2 3; do item put version --data {} -o json | member requestId | cut -d '"' -f 4; done > ids
    { read -r REQUEST && read -r CALL; } < ids
    item put expiry --data {} --ttl 30d
    item put request --data {} --request-id $REQUEST

    isxctl entity buyer put b --data {}
    for key in pool reservation; do
        item put $key --data {}
        isxctl activity reserve buyer/b item/$key --resource stock --amount 7 --deadline 1d
    done
    isxctl activity confirm buyer/b item/pool 1

    for key in outgoing parked refusal inbox lease reply; do item put $key --data {}; done
    for key in outgoing parked; do
        item send $key --to item/missing --action idle
        await "isxctl activity list --parked -o name | grep $key"
    done
    # The parked message keeps the pair open until it is stopped.
    isxctl activity park item/outgoing item/missing --because test
    item send outgoing --to item/missing --action merge
    isxctl activity skip item/outgoing item/missing --because test --confirm item/outgoing
    item send refusal --to item/missing --action answer

    item call inbox idle --no-wait
    item call lease slow --no-wait
    await 'work "{\"handlers\":[\"item.slow\"]}" | grep entity > lease.json'
    item call reply answer --no-wait --request-id $CALL
    await 'task=$(work "{\"handlers\":[\"item.answer\"]}" | grep entity)'
    work '{"results":[{"entity":"item/reply","version":1,"messages":[{'"$(member id <<< "$task")"',"attempt":1,"reply":42}]}]}'

    item commit pending --data '{"put":{},"timers":[{"name":"idle","at":"2999-01-01T00:00:00Z"}]}'
    item put fired --data '{"due":"2020-01-01T00:00:00Z"}'
    item put indexed --data '{"tag":"red"}'
    item put sum --data '{"parts":[{"key":"p-1","weight":5},{"key":"p-2","weight":6}]}' --wait children
    item put stream --data {}
    await 'stream | sed -n "s/^id: *//p" | tail -1 | grep . > position'
    item patch stream --set note=later

    isxctl service set item --keep-history 30d; item patch past --set note=later
    printf '%s\n' 'service = "trip"' '[workflow]' > trip.toml
    isxctl schema apply --create -f trip.toml
    isxctl workflow start trip run; isxctl workflow signal trip run approve --data 77
}

renew() { work '{"extend":[{"entity":"item/lease",'"$(member id < lease.json)"',"seconds":3600}]}' | grep -o '"extended":.true'; }

probe_documents() { item get document -o json | member note; }
probe_versions() { (($(item put version --data {} --dry-run -o json | member version | tr -dc 0-9) > 3)) && echo rising; }
probe_expiry() { item get expiry -o json | member expires | cut -d: -f1; }
probe_request_ids() { isxctl request show $REQUEST --of item/request -o json | member version; }
probe_confirmed_amounts() { item export -q | grep '"pool"' | grep -o '"confirmed":{[^}]*}'; }
probe_reservations() { isxctl activity ledger --of item/reservation -o json | member amount; }
probe_outgoing_messages() { isxctl activity list --of item/outgoing -o plain --columns 'OUT UNACKED' | grep -v ^0; }
probe_parked_messages() { isxctl activity list --parked --of item/parked -o name; }
probe_refusals() { isxctl activity show item/refusal -o json | member reason; }
probe_inboxes() { item inbox inbox -o name; }
# The pull waits longer than a new leader holds its inboxes.
probe_leases() { work '{"handlers":["item.slow"],"waitSeconds":4}' | grep -qv entity && renew; }
probe_replies() { item reply reply $CALL --no-wait -o json | member reply; }
probe_pending_timers() { item timers pending -o json | member nextAt; }
probe_fired_timers() { [[ $(item timers fired -o name) != *late* ]] && item get fired -o json | member fees | grep -w 5; }
probe_index_entries() { item list --where tag=red -o name; }
probe_links_and_sums() { item get sum -o json | member weight; }
probe_retained_history() { item get past --version 1 -o json | member note; }
probe_history_setting() { isxctl service show item -o json | member keepMs | cut -d: -f1; }
probe_runs_and_journals() {
    isxctl workflow show trip run -o json | member value && work '{"handlers":["trip.run"],"leaseSeconds":1,"waitSeconds":4}' | member entity
}
# A position that is lost must be refused, and never be accepted in silence.
probe_stream_positions() {
    local events=$(stream -H "last-event-id: $(cat position)")
    grep -om1 '"key":"stream"' <<< "$events" || grep -q ISX- <<< "$events" || echo "silent: $events"
}

# `release_KEY` removes what keeps that entity from being deleted.
release_reservation() { isxctl activity cancel buyer/b item/reservation 2; }
release_parked() { isxctl activity skip item/parked item/missing --because test --confirm item/parked; }
release_outgoing() {
    isxctl activity skip item/outgoing item/missing --because test --confirm item/outgoing
    isxctl activity unpark item/outgoing item/missing
    await delivered
}
