# Part of log.sh: inboxes, the results of handlers, and named timers.
inbox() { write "$1" "{Inbox=$2}"; }
enqueue() { inbox "$1" "{Call={handler='$2',data='${3:-"{}"}',wait_ms=0}}"; }
# results ENTITY VERSION OUTCOME...: one result for each of the first messages.
results() {
    local at=0 all='' outcome
    for outcome in "${@:3}"; do all+="{id=$((at++)),failures=${failures:-0},outcome=$outcome},"; done
    inbox "$1" "{Results={version=$2,results=[$all]}}"
}
handled() { echo "{Done={commit=[${1:-}]${2:+,reply='$2'}}}"; }
amount='{"amount":5}'

begin inboxes 11
schema order till
enqueue order/a pay "$amount"
put order/a '{}'
for handler in other ship pay; do enqueue order/a $handler; done
enqueue order/a pay "{\"a\":\"$(text 270000)\"}"
request=1 each 2 enqueue order/a pay "$amount"
request=2 enqueue order/a pay "$amount"
call order/a box/b ship '{}'
returns=true call order/a wallet/x ship '{}'
# A declarative message waits behind its sender's earlier one.
call order/a wallet/x close '{}'
results order/a 1 "$(handled "{Patch='{\"paid\":5}'}" '{"total":5}')" "{Refused='no funds'}" "$(handled '' '[1]')"
for request in 1 2; do enqueue order/a pay "$amount"; done
unset request
# Two conflicts give the handler the entity. Two failures park the message.
returns=true call order/a wallet/x pay "$amount"
each 2 results order/a 1 "$(handled)"
patch order/a '{}'
results order/a 3 "$(handled '' '{"total":"x"}')"
inbox order/a '{Retry={}}'
results order/a 3 "$(handled "{Patch='{\"other\":1}'}")"
for failures in 0 1; do results order/a 3 "{Failed='the bank is down'}"; done
unset failures
each 2 inbox order/a "{Skip={selection={handler='pay'},by='ada'}}"
# A parked message that others pass.
for handler in notify end end; do enqueue order/a $handler; done
results order/a 3 "{Failed='no address'}"
inbox order/a "{Retry={handler='notify'}}"
inbox order/a "{Clear={by='ada'}}"
# A delete refuses the messages that need the entity.
for handler in end end open; do enqueue order/a $handler; done
results order/a 3 "$(handled "'Delete'")"
results order/a 4 "$(handled "{Put='{}'},{Send={to=['@till/t'],body={Call={action='charge',params='{}'}}}},{Reserve={holder='@wallet/a',$wanted}}")"
# Callbacks.
deliver order/a till/t "{Reply={action='charge',params='{}',reply='7'}}"
deliver order/a till/t "{Refused={session=1,number=1,action='charge',code='NotAccepted',reason='no',returned={Call={action='charge',params='{}'}}}}"
deliver order/a wallet/a "{Decided={operation=1,state='declined',until_ms=0,reason='why'}}"
results order/a 5 "$(handled)" "$(handled)" "$(handled '{Confirm={reservation=1}}')"
# Headers: one with 64 MiB, and one that is newer than the shard's log.
for header in 00000080808020000000000000 000000000000000000ffff7f; do
    rows '\2order\0b\0\17' "@hex $header"
    enqueue order/b open
    call order/b wallet/x open '{}'
done
shard=15
schema till order
put till/t '{}'
enqueue till/t charge
seal 0 $closed

begin timers 1
timer() { echo "{SetTimer={name='$1',schedule=$2,action='${3:-merge}',data='${4:-"{}"}'}}"; }
cron() { echo "{Cron={expression='0 * * * *',zone='UTC',missed='$1'}}"; }
# tick FIRES NEXT_MS
tick() { apply "{Tick='@ticks $1 $2'}"; }
commit plain/a "{Put='{}'},$(timer t '{After=1}' other)"
commit plain/a "{Put='{}'},$(list 33 "$(timer t% '{After=1}')")"
commit plain/a "{Put='{}'},$(timer after '{After=5000}' merge '{"n":1}'),$(timer at '{At=1}' put),$(timer never '{After=1}'),$(
    timer once "$(cron Once)"),$(timer all "$(cron All)"),$(timer skip "$(cron Skip)")"
commit plain/a "{CancelTimer='never'},{CancelTimer='unknown'}"
tick false 1000
freeze 1
after=0 tick true 2000
tick true 2000
for wait in 10 5000; do after=$wait apply "{Due='@timers'}"; done
tick true none
delete plain/a
shard=11
schema order till
put order/a '{"ends_at":"2020-01-01T00:00:00Z"}'
for part in "{CancelTimer='end'}" "$(timer t '{After=1}' other)" "$(timer t '{After=1}' charged)" "$(timer t '{After=1}' pay "$amount")"; do
    commit order/a "$part"
done
apply "{Due='@timers'}"
tick true none
patch order/a '{"ends_at":"2999-01-01T00:00:00Z"}'
patch order/a '{"ends_at":null}'
shard=12
schema wallet
put wallet/a '{}'
tick false 1000
tick true 2000
# A new schema replaces the timer in place of its next tick.
apply "{Schema={revision=2,texts=[{service='wallet',version=2,revision=2,text='service = \"wallet\"'}]}}"
tick true 3000
