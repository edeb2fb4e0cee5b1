# Part of log.sh: writes, messages, schemas and reservations.
half=$(text 600000)

begin writes 1
put plain/a '{ "n": 1.50, "o": {"x":1, "y":[1]} }'
patch plain/a '{"o":{"x":null,"z":"\u00e9"},"m":1e3}'
for condition in "'IfAbsent'" '{IfVersion=1}' '{IfVersion=2}'; do put plain/a '{}' "$condition"; done
put plain/b '{}' '{IfVersion=1}'
each 2 write plain/b "{Post='{}'}"
each 2 delete plain/b
patch plain/b '{}'
put plain/b '{}' "'IfAbsent'"
patch plain/a '{"a":'
put plain/z '{}'
request=1 each 2 put plain/c '{}'
request=1 delete plain/c
request=2 each 2 put plain/c '{}' "'IfAbsent'"
each 12 patch plain/c '{"n":%}'
for wait in 10 600000 400000; do after=$wait request=1 put plain/c '{}'; done
# Numbered requests, then a late copy of the first.
for number in 1 2 3 4 5 6 7 1; do request=$((number << 32 | 0xc1)) put plain/d '{}'; done
write plain/e "{PutFor={document='{}',ttl_ms=5000}}"
for ends in 1 1700002000000 9000000000000000; do write plain/f "{PutUntil={document='{}',ends_ms=$ends}}"; done
for wait in 10 5000 2000000; do after=$wait apply "{Due='@timers'}"; done
for count in 2 1000; do apply "{Verify={by=2,from='',rows=$count}}"; done
for shard in 7 8; do each 4 put hashed/k% '{}'; done
shard=1
put plain/big "{\"a\":\"$half\"}"
patch plain/big "{\"b\":\"$half\"}"
# An entry stops at its bound on written bytes.
open
for n in $(seq 30); do put plain/big '{}' "'IfAbsent'"; done
deliver plain/a plain/x "'Delete'"
close
# A row that is newer than its shard's log, as after a snapshot.
rows 'plain\0h\0\1' "@row $(hex 'plain\0c\0\1')"
shard=2 put plain/h '{}'

begin messages 1
operate() { write plain/a "{Activity={with='@plain/x',action=$1,by='ada',because='test'}}"; }
refused() { deliver "$1" "$2" "{Refused={session=1,number=$3,action='$4',code='NotAccepted',reason='no',returned='Delete'}}"; }
put plain/a '{}'
operate "'Park'"
request=1 each 2 send plain/a "'@plain/x','@plain/y'" "{Put={document='{\"shared\":\"$(text 300)\"}'}}"
each 3 send plain/a "'@plain/x'" "'Delete'"
apply "{TracedWrite=[{service='plain',key='a',id=2,condition='Always',change={Send={to=['@plain/x'],body='Delete'}}},{trace=7,span=8}]}"
for action in "'Park'" "'Unpark'" "'Skip'" '{Cancel={number=2}}' '{Cancel={number=99}}'; do operate "$action"; done
each 18 refused plain/a plain/x % delete
for action in '{SendAgain={session=1,number=1}}' '{Drop={session=1,number=2}}' '{Drop={session=1,number=2}}' "'Skip'" "'Retry'"; do
    operate "$action"
done
for what in '{Applied=2}' "'Idle'" '{Applied=99}' "'Idle'" "'Forgotten'" '{Planted=1}'; do acknowledge plain/a plain/x 1 "$what"; done
acknowledge plain/a plain/y 2 '{Applied=1}'
for body in "{Merge={patch='{}'}}" "{Put={document='{}'}}" "{Merge={patch='{\"a\":1}'}}" "{Call={action='go',params='{}'}}" \
    "{Cancelled={by='ada'}}" "'Delete'"; do
    returns=true deliver plain/b plain/x "$body"
done
deliver plain/b plain/x "{Put={document='{\"a\":\"$half$half\"}'}}"
deliver plain/z plain/x "'Delete'"
one=$(letter "{Put={document='{}'}}")
parcel plain/c plain/x 5 "{Letters={first=1,letters=[$one]}}"
for first in 1 1 2 9; do parcel plain/c plain/x 5 "{Letters={ticket=0,first=$first,letters=[$one,$one]}}"; done
parcel plain/c plain/x 4 "{Letters={ticket=0,first=1,letters=[$one]}}"
parcel plain/c plain/x 5 "{Letters={first=4,letters=['@hex 01']}}"
each 2 parcel plain/c plain/x 5 "'Finish'"
# Tallies: 9,999 outstanding and one parked; 64 MiB; 40,001 outstanding.
for tally in 8f4e010000 01008080802000 c1b802000000; do
    rows '\2plain\0a\0\20' "@hex $tally"
    send plain/a "'@plain/x'" "'Delete'"
done
deliver plain/a plain/w "'Delete'"
long=$(text 500)
put "plain/a$long" '{}'
send "plain/a$long" "$(list 6500 "'@plain/$long'")" "'Delete'"

begin schemas 4
schema() {
    local service file texts=''
    for service; do
        [[ -e $(dirname "$0")/$service.toml ]] && file=tests/compat/inputs || file=examples/schemas
        texts+="{service='$service',version=1,revision=1,text='@file $file/$service.toml'},"
    done
    apply "{Schema={revision=1,texts=[$texts]}}"
}
attach() { deliver "$1" "$2" "{Attach={relation='children',values=[${3:-}]}}"; }
call() { deliver "$1" "$2" "{Call={action='$3',params='$4'}}"; }
schema advertiser campaign
put advertiser/a '{"name":"a","country":"d"}'
write advertiser/a "{PutFor={document='{\"name\":\"a\",\"country\":\"de\"}',ttl_ms=1000}}"
attach advertiser/a campaign/c "['budget_total',70],['campaign_count',1]"
attach advertiser/a plain/c
patch advertiser/a '{"status":"suspended","country":"fr"}'
delete advertiser/a
after=2000 apply "{Due='@timers'}"
deliver advertiser/a campaign/c "{Leave={relation='campaigns'}}"
for fields in "indexed=false,stale=[]" "indexed=true,stale=['other']" "indexed=true,stale=['de a']" "indexed=true,stale=[]"; do
    write advertiser/a "{Reindex={field='country',$fields}}"
done
delete advertiser/a
attach advertiser/a campaign/c
shard=5
schema campaign advertiser profile
for document in '[]' '{"budget":1e2}' '{"nam_e":1,"other":1}' '{"name":null,"status":"x","budget":"1","starts":1,"ends":"x","tags":{},"targets":[]}' \
    "{\"name\":\"$(text 201)\",\"budget\":1.5,\"tags\":[$(list 21 '"t"')],\"targets\":{$(list 50 '"t%":1'),\"a\":-1,\"b\":true}}" \
    '{"profiles":1}' "{\"profiles\":[$(list 1001 '{}')]}" \
    '{"profiles":[1,{"key":1},{"key":""},{"key":"p"},{"key":"p"},{"campaign":"x"},{"locked":1,"age_min":121}]}' \
    "{\"profiles\":[{\"key\":\"$(text 513)\"},{\"key\":\"\\u0007\"}]}" \
    '{ "name": "c", "advertiser":"a", "budget":100, "channel":"t v/é", "starts":"2024-02-29T12:00:00+01:00", "profiles":[{"key":"p"},{}] }'; do
    put campaign/c "$document"
done
attach campaign/c profile/p "['reach',5]"
patch campaign/c '{"status":"paused","paused_because":"rain","advertiser":"b"}'
refused campaign/c profile/p 2 pause
patch campaign/c '{"status":"active"}'
depth=16 call campaign/c advertiser/b pause '{}'
call campaign/c advertiser/b pause '{"reason":"snow"}'
delete campaign/c
shard=6
schema profile campaign
call profile/p campaign/c pause '{}'
for document in '[]' '{"reach":-1}' '{"reach":3,"region":"north"}'; do deliver profile/p campaign/c "{Put={document='$document'}}"; done
call profile/p campaign/c other '{}'
call profile/p campaign/d pause '{}'
for params in '1' '{"other":1}' '{"reason":"rain"}'; do call profile/p campaign/c pause "$params"; done
deliver profile/p plain/a "'Delete'"
each 2 deliver profile/p campaign/c "{Merge={patch='{\"locked\":true}'}}"
call profile/p campaign/c pause '{}'
deliver profile/p campaign/c "{Detach={field='campaign'}}"
shard=9
schema box item
put box/b '{"pair":[1]}'
put box/b '{"rank":-5,"open":true,"note":1,"state":"copy","items":[{"key":"i"}]}'
put box/b "{\"state\":\"copy\",\"note\":\"$half\"}"
put box/b "{\"items\":[{\"a\":\"$(text 10000)\"}]}"
put "box/b" "{\"items\":[$(list 850 "{\"a\":\"$(text 9900)\"}")]}"
delete box/b
shard=10
schema item box
put item/i "{\"a\":\"$(text 10000)\"}"
for length in 10000 1100000 1; do deliver item/i box/b "{Put={document='{\"a\":\"$(text $length)\"}'}}"; done
deliver item/i box/b "'Delete'"

begin reservations 5
reserve() { deliver campaign/c plain/a "{Reserve={operation=$1,resource='${3:-budget}',amount=$2,ttl_ms=5000}}"; }
schema campaign advertiser profile
reserve 1 10
put campaign/c '{"name":"c","budget":100}'
reserve 1 10 other
each 4 reserve % 30
patch campaign/c '{"budget":10}'
delete campaign/c
each 2 deliver campaign/c plain/a '{Confirm={operation=1}}'
deliver campaign/c plain/a '{Cancel={operation=2}}'
after=6000 apply "{Due='@timers'}"
# A pool with 100,000 open reservations.
rows 'campaign\0c\0\6sbudget' '@hex 0000a08d06'
reserve 5 1
shard=1
ask() { write plain/a "{Tentative={$1={holder='@campaign/c',$2}}}"; }
decided() { deliver plain/a campaign/c "{Decided={operation=$1,state='$2',until_ms=9,reason='why'}}"; }
wanted="resource='budget',amount=30,ttl_ms=5000"
put plain/a '{}'
each 5 ask Reserve "$wanted"
decided 1 reserved
for verb in Confirm Confirm Cancel; do ask $verb operation=1; done
for verb in Cancel Confirm; do ask $verb operation=2; done
decided 1 confirmed
decided 2 cancelled
decided 3 expired
decided 4 declined
each 4 ask Confirm operation=%
ask Cancel operation=9
delete plain/a
put plain/a '{}'
each 1000 ask Reserve "$wanted"
