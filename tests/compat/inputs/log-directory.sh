# Part of log.sh: commands of the directory. Each cluster allocates ids from 1000.
directory() { apply "{Directory={$1=$2}}"; }
order() { directory Order "{order={$1=$2},by='ada'}"; }
ledger() { directory Ledger "{$1=$2}"; }
learn() { directory LearnShards "[{like='@shard $1',$2}]"; }
change_node() { directory ChangeNode "{node=$1,change=$2,wall_ms=7}"; }
sizes='{split_bytes=1000000,split_load=2000,merge_bytes=3000,min_shards=1}'
service() { echo "{name='$1',replicas=3,presplit=1,sizes=$sizes,number=0,kept_because='${2:-}'}"; }
found() {
    begin "$1" 0
    directory Found "{nodes=[$(node 1),$(node 2),$(node 3),$(node 4)],shards=['@shard 0',$(list 4 "'@shard %'")],services=[$(
        service plain),$(service advertiser),$(service empty "${2:-}")]}"
    ((level == 1)) || directory Level "{level=$level,fenced=[1,2,3,4]}"
}

begin unfounded 0
apply "{Directory='ExpireMarks'}"
directory AllocateIds '{count=3}'

found nodes
token() { order CreateToken "{hash=$(digest $1),ttl_s=${ttl:-60},allowed={like={uses=1,needs_approval=false},${2:-}}}"; }
join() { directory Join "{token=$(digest "$1"),node=$(node "$2" "${3:-}")}"; }
for fields in store_id=7 store_id=8 "store_id=7,key=$(digest 9)" id=9 "name=''" "name='a b'" "name='$(text 64)'" "address='a b'" \
    'version="\n"' "store_id=7,membership='pending',overlay={intent='drain-all',maintenance_until_ms=1,labels={}}" \
    "store_id=7,membership='joining',overlay={intent='drain-leaders',maintenance_until_ms=1,labels={}}" \
    "store_id=7,membership='leaving'" "store_id=7,membership='gone',address='localhost:1',version='2'"; do
    directory Register "$(node 1 "$fields")"
done
for ttl in 0 999999999; do token 1; done
ttl=60
for fields in uses=0 "uses=2,name='a'" "name='n1'" "name='n9999'" "name='n5',zone='z'" ''; do token 1 "$fields"; done
token '1 1'
token 2 uses=100,needs_approval=true
join 9 5
for fields in "key='@null'" "name='other'" "zone='y'" '' '' "name='other'"; do join 1 5 "$fields"; done
for fields in "name='n1'" "name='n2'" "name='n2',address='127.0.0.1:2'" "zone=''"; do join 2 6 "$fields"; done
for address in 127.0.0.1:2 0.0.0.0:1 localhost 127.0.0.1:0 127.0.0.1:99999 ::1:1 -a:1 x://a:1 127.0.0.1:6; do join 2 6 "address='$address'"; done
directory Register "$(node 6)"
order Admit '{node=6,yes=true}'
directory Register "$(node 6 store_id=6)"
join 2 7
for number in 6 7 99; do order Admit "{node=$number,yes=false}"; done
join 2 7
for change in "{Label={zone='y',rack='1'}}" "{Label={rack='@null'}}" "{Label={zone='@null'}}" "{Label={$(list 65 "l%='v'")}}" \
    '{Maintenance=1800000000000}' "'Forget'"; do
    change_node 1 "$change"
done
each 2 change_node 4 "'Forget'"
each 65 join 2 1%

found access
http_token() { order CreateHttpToken "{hash=$(digest $1),role='$2',ttl_s=${3:-60}}"; }
user() { order CreateUser "{name='$1',role='$2'}"; }
http_token 1 admin 0
for role in nobody admin admin; do http_token 1 $role; done
http_token '1 1' viewer
token 2
each 2 order RevokeToken "'@hex 000000000%'"
each 257 token %
each 257 http_token 1000% viewer
after=61000 apply "{Directory='ExpireMarks'}"
for name in Ada 'a b'; do user "$name" admin; done
for role in node writer writer admin; do user ada $role; done
for name in ada ada bob; do order RemoveUser "{name='$name'}"; done
user ada writer
each 1000 user u% viewer

found policy
rule() { order SetRule "{rule={name='$1',zones=1,${2:-}},unmet=false}"; }
audit() { directory Audit "[{wall_ms=$id,node=1,number=$((id += 256)),who='ada',role='admin',call='$1',about='$2',times=1}]"; }
each 2 rule eu "service='plain',prefix='eu-',replicas=3,leader_zone='z'"
rule eu "service='Plain'"
rule eu 'prefix="\n"'
each 2 order RemoveRule "'eu'"
for change in '{Pin={node=1,until_ms=5}}' "'Unpin'" '{Sticky=5}'; do order Mark "{shard=1,change=$change}"; done
order Mark "{shard=99,change='Unpin'}"
directory LearnShards "[{like='@shard 1',epoch=2,range={start='@plain/',end='@plain/d'}},{like='@shard 1',id=900,epoch=2,range={start='@plain/d',end='@plain/g'}}]"
learn 1 'epoch=4,absorbed=[900]'
learn 2 'epoch=2,frozen={until_ms=5,ends_ms=1800000000000}'
learn 2 'epoch=3,quarantined=[2]'
learn 2 "epoch=4,replicas=[{node=1,id=1,role='Voter'},{node=2,id=2,role='Outgoing'},{node=3,id=3,role='Learner'},{node=4,id=901,role='Incoming'}]"
learn 2 "epoch=5,replicas=[{node=1,id=1,role='Voter'},{node=4,id=901,role='Voter'}]"
learn 3 'epoch=2,sealed={into=2,left_epoch=5,index=9,term=9}'
learn 3 epoch=3
each 2 directory LearnLeaders '[[1,%,%],[99,1,1]]'
apply "{Directory='ExpireMarks'}"
order SetRouter '{hops=3,map_refresh_ms=7000,retry_ms=70}'
settings="heal_after_ms=1000,disk_limit_percent=70,hysteresis_percent=7,cooldown_ms=2000,protect_p99_us=3000,auto_rebalance=true,auto_split=false"
directory SetSettings "{settings={$settings,pace='fast'},by='ada'}"
ledger Set "{$settings,pace='gentle'}"
for name in HoldShard TransferLeader Write; do audit $name s-1; done
audit Finding 'NODE_DOWN n2 is down'
each 65 order Mute "{code='C%',for_ms=1000}"
order Mute "{code='C1',for_ms=0}"
each 257 rule r%

found skips
each 257 order SkipEntry '{shard=1,index=%,term=1}'
shard=1 put plain/a '{}'

found operations
start() {
    ledger Start "{${at:-}op={like={id=0,goal=$1,pace='normal',protect_p99_us=1,state='planned',by='ada',because='test',request=$((
        id += 256)),created_ms=2,ended_ms=0,total=3,total_bytes=4,result='',config_epoch=5},${2:-}}}"
}
turn() { ledger Turn "{op=$1,state='$2',result='result',wall_ms=9}"; }
start '{heal={node=9}}'
at='at=1,' start "'rebalance'"
start "'rebalance'" "result='$(text 17000)'"
op=1000
for goal in '{drain={node=1,everything=true}}' '{leave={node=1}}' '{replace={old=1,new=4}}' '{heal={node=1}}' "'rebalance'" \
    '{move={shard=1,from=1,to=4}}' '{add-replica={shard=1,to=4}}' '{remove-replica={shard=1,from=1}}' '{merge={left=1,right=2}}' \
    "{split={shard=1,at=['b','c']}}" '{set-replicas={of={shard=1},replicas=5}}' '{set-replicas={of={shard=1}}}' \
    "{set-replicas={of={service='plain'},replicas=1}}" "{scatter={service='plain',bytes=true,leaders=true,load=false}}"; do
    each 2 start "$goal"
    turn $((op++)) cancelled
done
start '{drain={node=1,everything=false}}'
start '{leave={node=1}}'
for state in paused running; do turn $op $state; done
for number in $op 1000 9; do ledger SetPace "{op=$number,pace='fast'}"; done
for state in failed undone; do turn 1000 $state; done
each 2 ledger Begin "{shard=1,op=$op,step={Swap={add=[4,0],remove=1}}}"
ledger Begin "{shard=2,op=$op,step={Merge={right=3}}}"
ledger End "{shard=1,op=$op}"
change_node 1 "'Undrain'"
start '{leave={node=4}}'
change_node 4 "'Stay'"
start '{leave={node=4}}'
for number in 1 4; do directory Dismiss "{node=$number,op=$((op + 3)),wall_ms=9}"; done
start "'rebalance'" undoes=1004
turn $((op + 4)) done
each 65 start "{split={shard=10%,at=['a']}}"

found services
create() { directory CreateService "{name='$1',replicas=$2,cuts=[$3],nodes=[$4]}"; }
record() { echo "{schema={service='$1',version=$2,revision=$2,text='${3:-service = \"$1\"}'},by='ada',because='test',wall_ms=9}"; }
catalog() { directory Catalog "{revision=$1,records=[$2],indexes=[${3:-}]}"; }
drop() { directory BeginDrop "{name='$1',number=0,revision=$2}"; }
finish() { directory FinishDrop "{name='$1',drop=$2}"; }
index="{name='plain.by-a',replicas=1,cuts=[],nodes=[[1]]}"
each 2 catalog 0 "$(record advertiser 1)"
catalog 0 "$(record plain 2)"
catalog 1 "$(record other 2)"
drop other 1
drop advertiser 0
each 2 drop advertiser 1
catalog 1 "$(record plain 2)"
finish advertiser 1000
drop empty 1
finish empty 1001
each 2 directory CancelDrop "{name='empty',drop=1001,because='test'}"
start '{move={shard=4,from=1,to=4}}'
learn 4 "epoch=2,sealed={into=0,left_epoch=$((closed + 1000)),index=9,term=9}"
each 2 finish advertiser 1000
each 2 create advertiser 1 "'@advertiser/m'" '[1],[2]'
create advertiser 3 '' '[1,2,3]'
create other 1 '' '[9]'
create other 1 "'@half other'" '[1],[2]'
for name in plain none; do directory SetService "{name='$name',replicas=5,sizes={like=$sizes,min_shards=2}}"; done
catalog 1 "$(record plain 3)" "$index"
order IndexBuilt "{index='plain.by-a'}"
catalog 3 "$(list 65 "$(record s% 4 "$(text 65000)")")"

found full "$(text 2100000)"
rule eu
catalog 0 "$(record plain 1)" "$index"
