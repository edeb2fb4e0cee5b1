# Part of log.sh: commits, settlements, procedures, indexes and large families.
commit() { write "$1" "{Commit=[$2]}"; }
# path a.b.0
path() {
    local part
    printf '['
    for part in ${1//./ }; do [[ $part == [0-9]* ]] && printf '{Index=%s},' "$part" || printf "{Field='%s'}," "$part"; done
    printf ']'
}
holds() { echo "{If={path=$(path "$1"),op='$2',value='${3:-null}'}}"; }
edit() { echo "{Edit={op='$1',path=$(path "$2"),value='${3:-null}'}}"; }

begin commits 1
for parts in "'IfExists'" "{Patch='{}'}" "{Require='IfAbsent'},{Initial='{\"n\":1.50,\"l\":[1],\"s\":\"a\"}'},'Return'" \
    '{Require={IfVersion=7}}' "{Patch='{\"o\":{\"x\":1}}'},{Ttl=5000}" "{Ttl='@null'}" '{ExpireAt=1}' '{ExpireAt=1700100000000}' \
    "$(holds n Eq 1.5),$(holds n Ne 2),$(holds n Lt 2),$(holds n Le 2),$(holds o.x Gt 0),$(holds l.0 Ge 1)" \
    "$(holds l Contains 1),$(holds l Lacks 2),$(holds s Exists),$(holds z Missing)" "$(holds n Eq 2)" "$(holds s Lt 2)" \
    "$(holds s Contains 1)" "$(edit Set o.y '[ 1 ]'),$(edit Remove o.x),$(edit Inc n 1e-3),$(edit Dec m 2),$(edit Min m -3)" \
    "$(edit Max s '"b"'),$(edit Append l 2),$(edit Add l 2.0),$(edit Discard l 1),$(edit Set l.0 7),'Return'" "$(edit Set s.x 1)" \
    "$(edit Set l.5 1)" "$(edit Inc s 1)" "$(edit Inc m -9223372036854775807)" "$(edit Inc n 1e38)" \
    "{Send={to=['@plain/x','@plain/y'],body='Delete'}}" "'Delete','Return'" "{Put='{\"a\":\"$half\"}'}" "$(edit Set b "\"$half\"")" \
    "$(list 30 "$(holds a Exists)")"; do
    commit plain/a "$parts"
done
request=1 each 2 commit plain/b "{Put='{}'},'Return'"
patch plain/b '{"n":1}'
request=1 commit plain/b "{Put='{}'},'Return'"
chosen() { apply "{ChosenIdWrite=[{service='plain',key='c',id=$(($1 << 32 | 0xc1)),condition='Always',change={Put='{}'}},${2:-\"@null\"}]}"; }
chosen 900 '{trace=7,span=8}'
for number in 1 900 1; do chosen $number; done

begin procedures 12
schema wallet
put wallet/a '{"balance":10,"tags":["x","y"],"owner":{"city":"Ulm"},"since":"2024-02-29T12:00:00+01:00"}'
patch wallet/a '{"tags":["y","z"],"owner":{"city":"Bern"}}'
patch wallet/a '{"owner":{"town":"Ulm"}}'
patch wallet/a "{\"tags\":[$(list 1001 '"t%"')]}"
for part in "$(holds other Exists)" "$(holds name Contains 1)" "$(holds name Eq 1)" "$(holds since Gt 1)" "$(holds kind Eq '"c"')" \
    "$(holds balance Eq true)" "$(holds open Eq 1)" "$(holds tags Eq 1)" "$(holds since Eq '"2024-02-29T11:00:00Z"')"; do
    commit wallet/a "$part"
done
for params in '{}' '{"amount":11}' '{"amount":"x"}' '{"amount":4}'; do call wallet/a wallet/b withdraw "$params"; done
call wallet/a wallet/b deposit '{"amount":"x"}'
for amount in 5 -99; do
    deliver wallet/a wallet/b "{Refused={session=1,number=1,action='deposit',code='NotAccepted',reason='no',returned={Call={action='deposit',params='{\"amount\":$amount}'}}}}"
done
for fields in "field='by_city',indexed=true,stale=[]" "field='tags',indexed=true,stale=['x a']" "field='old',indexed=false,stale=['x a']" \
    "field='.plain',indexed=true,stale=[]" "field='.',indexed=true,stale=['old k']"; do
    write wallet/a "{Reindex={$fields}}"
done

# The holder's side of a settlement.
settle() { deliver "$1" "$2" "{Settlement={$3={$4}}}"; }
for number in 1 2; do deliver wallet/a plain/a "{Reserve={operation=$number,resource='budget',amount=30,ttl_ms=5000}}"; done
settle wallet/a plain/a Confirm operation=1,amount=20
settle wallet/a plain/a Refund "operation=1,resource='budget',amount=5,period=0"
for fields in "resource='other',confirmed=0" "resource='budget',confirmed=90" "resource='budget',confirmed=3"; do
    commit wallet/a "{Reset={$fields}}"
done
settle wallet/a plain/a Refund "operation=1,resource='budget',amount=1,period=0"
settle wallet/a plain/a Confirm operation=2,amount=30
call wallet/a wallet/a new_year '{}'
delete wallet/a
# The requester's side.
shard=1
commit plain/a "{Put='{}'},$(list 3 "{Reserve={holder='@wallet/a',$wanted}}")"
for part in '{Confirm={reservation=9}}' '{Confirm={reservation=1,amount=31}}' '{Confirm={reservation=1,amount=20}}' \
    '{Cancel={reservation=1}}' '{Cancel={reservation=2}}' '{Forget={reservation=9}}' '{Forget={reservation=1}}'; do
    commit plain/a "$part"
done
settle plain/a wallet/a Confirmed operation=1,amount=20,period=0
for amount in 21 5 4; do commit plain/a "{Refund={reservation=1,amount=$amount}}"; done
for fields in amount=5,is_accepted=true amount=4,is_accepted=false; do settle plain/a wallet/a Refunded "operation=1,$fields"; done
commit plain/a '{Forget={reservation=1}}'

begin families 13
schema team member
put team/t '{"note":1,"members":[{"key":"a"},{"key":"b"},{"key":"c"}]}'
attach team/t member/a
# An outbox that is nearly full makes the action go in pages.
rows '\2team\0t\0\20' '@hex 8f4e000000'
patch team/t '{"round":0}'
apply "{Due='@timers'}"
rows '\2team\0t\0\20' '@hex 0400ff7f00'
each 65 patch team/t '{"round":%}'
send team/t "'@member/b'" "'Delete'"
attach team/t member/d
for wait in 100 100; do after=$wait apply "{Due='@timers'}"; done
put team/u "{\"note\":\"$half\"}"
attach team/u member/a
put team/v '{"members":[{"key":"a"}]}'
rows 'team\0v\0\5members\0m' '@hex 0100' 20000
delete team/v
shard=14
schema member team
put member/a '{"team":"t"}'
write member/a "{Reindex={field='.team',indexed=true,stale=['old']}}"
deliver member/a team/u "{Merge={patch='{}'}}"
