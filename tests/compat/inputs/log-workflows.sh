# Part of log.sh: runs of workflows.
to_run() { inbox "$1" "{ToRun={action='$2',data='${3:-"{}"}'}}"; }
begin_run() { to_run "$1" start '{"input":"Rome"}'; }
# turn RUN THEN [ENTRIES]
turn() { inbox "$1" "{Turn={after=${cursor:-\"@cursor $1\"},waiting='signal approve',then=$2,entries=[${3:-}]}}"; }
step() { echo "{json='{\"kind\":\"step\",\"id\":\"$1\",\"name\":\"book\",\"value\":1.50}'}"; }
# effect ID PART [AWAITS_REPLY]
effect() { echo "{json='{\"kind\":\"call\",\"id\":\"$1\"}',effect={id='$1',commit=[$2],awaits_reply=${3:-false}}}"; }
# ask_for TO FROM ACTION DATA
ask_for() { deliver "$1" "$2" "{Ask={token='t/$id',action='$3',params='$4'}}"; }
answer() { deliver "$1" desk/d "{Answer={token='$2',outcome=$3}}"; }
keep_history() { apply "{History={Set={setting=$1,keep_ms=$2}}}"; }
suspend="{Suspend='@null'}"

begin runs 16
put trip/document '{}'
to_run trip/a start
# The inbox of an entity from before the service was a workflow.
apply "{Schema={revision=1,texts=[{service='trip',version=1,revision=1,text=\"service = 'trip'\\nhandler.open.create = true\"}]}}"
enqueue trip/queued open
apply "{Schema={revision=2,texts=[{service='trip',version=2,revision=2,text='@file tests/compat/inputs/trip.toml'}]}}"
keep_history 1 60000
for key in document queued; do begin_run trip/$key; done
put trip/a '{}'
for action in other cancel; do to_run trip/a $action; done
for data in '{"other":1}' '{"input":1}'; do to_run trip/a start "$data"; done
for name in 'a b' other approve; do to_run trip/a signal "{\"name\":\"$name\",\"value\":\"Ada\"}"; done
each 2 begin_run trip/a
to_run trip/a start '{"input":"Oslo"}'
results trip/a 2 "$(handled)"
each 2 turn trip/a "'Continue'" "$(list 6 "$(step %)")"
cursor='{entries=1,checksum=1}' turn trip/a "$suspend"
charge="{Send={to=['@desk/d'],body={Call={action='book',params='{}'}}}}"
turn trip/a "$suspend" "$(effect 7 "$charge" true),$(effect 8 "$charge" true),$(effect 9 "$charge")"
answer trip/a '@token trip/a 7' "{Replied='7'}"
answer trip/a '@token trip/a 8' "{Refused='no seat'}"
answer trip/a other/7 "{Replied='7'}"
turn trip/a "$suspend" "$(list 2 "$(effect 1% "{Reserve={holder='@wallet/a',$wanted}}")"),$(effect 13 '{Confirm={reservation=9}}')"
for number in 1 2; do deliver trip/a wallet/a "{Decided={operation=$number,state='reserved',until_ms=9,reason=''}}"; done
turn trip/a "$suspend" "$(effect 14 '{Confirm={reservation=1,amount=20}}'),$(effect 15 '{Cancel={reservation=2}}')"
settle trip/a wallet/a Confirmed operation=1,amount=20,period=0
turn trip/a "$suspend" "$(effect 16 '{Refund={reservation=1}}')"
turn trip/a '{Suspend=1700100000000}'
after=100000000 tick true none
turn trip/a "{Park='step 1 differs'}"
inbox trip/a '{Retry={}}'
turn trip/a "{Restart={input='\"Bern\"',signals=['{\"name\":\"approve\",\"value\":1}']}}"
for data in '{"force":1}' '{"reason":1}' '{}' '{"reason":"again"}'; do to_run trip/a cancel "$data"; done
turn trip/a "{Cancelled='undone'}"
to_run trip/a signal '{"name":"approve"}'
# Children, and how each end reaches a parent.
for key in a complete fail force skip delete; do ask_for trip/$key trip/parent start '{"input":"Rome"}'; done
ask_for trip/complete trip/complete start '{"input":"Rome"}'
ask_for trip/complete trip/parent signal '{"name":"approve"}'
turn trip/complete "{Complete='[1]'}"
ask_for trip/complete trip/other start '{"input":"Rome"}'
turn trip/fail "{Fail='no seat'}"
to_run trip/force cancel '{"force":true}'
turn trip/skip "{Park='a bug'}"
inbox trip/skip "{Skip={selection={},by='ada'}}"
delete trip/delete
begin_run trip/delete
each 65 ask_for trip/popular trip/p% start '{"input":"Rome"}'
call trip/sent plain/a start '{"input":"Rome"}'
# A pending run whose journal has 512 MiB.
rows 'trip\0full\0\12w' "@hex 000000008080808002010000000000000000000000000000"
to_run trip/full signal '{"name":"approve"}'
after=3700000 apply "{Due='@timers'}"
apply "{Due='@timers'}"

begin calls 11
schema order till
keep_history 1 60000
put order/a '{}'
for request in 1 2; do inbox order/a "{CallWithDeadline={handler='pay',data='$amount',wait_ms=0,deadline_ms=5000}}"; done
for request in 3 4 5; do enqueue order/a pay "$amount"; done
unset request
for number in 4 1 9; do inbox order/a "{Cancel={request=$number}}"; done
after=6000 apply "{Due='@timers'}"
inbox order/a "{EarlyResults={version=1,results=[{id=0,failures=0,outcome=$(handled "{Patch='{\"paid\":5}'}" '{"total":5}')}]}}"
for has_fired in true false; do
    commit order/b "{Put='{}'},{RestoreTimer={timer={name='t',schedule={At=1},action='notify',data='{}'},has_fired=$has_fired}}"
done
commit order/d "{Put='{}'},$(timer t '{At=1}' notify)"
tick true none
results order/d 1 "{Refused='too late'}"
for number in 1 2; do ask_for order/c trip/a open '{}'; done
results order/c 0 "$(handled "{Put='{}'}" 1)" "{Refused='no'}"
ask_for order/c trip/a other '{}'
shard=18
schema desk
enqueue desk/a quote
ask_for desk/a trip/a quote '{}'
results desk/a 0 "$(handled "$charge" 1)" "$(handled "{Patch='{}'}")"
enqueue desk/b book
results desk/b 0 "{Failed='the bank is down'}"
ask_for desk/b trip/a book '{}'
results desk/b 0 "{Failed='the bank is down'}"
put desk/c '{"room":"a","seats":2}'
patch desk/c '{"seats":3}'
