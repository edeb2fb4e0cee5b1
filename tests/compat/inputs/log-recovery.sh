# Part of log.sh: the directory's lanes, quotas, continuous backup, standbys and recoveries.

level=2 found lanes
order Finalize '{level=3}'
directory Level '{level=3,fenced=[1,2,3,4]}'
lane=$((1 << 32 | 1))
set_lanes() { directory SetLanes "{host=$1,count=$2,lost=[${3:-}]}"; }
for host in 9 1; do set_lanes $host 3; done
directory Register "$(node 1 "id=$lane,store_id=7")"
change_node 1 "{Label={rack='1'}}"
each 2 set_lanes 1 3 $lane
each 2 set_lanes 1 1
# A node that is still replacing another is replaced.
for number in 5 6; do
    order CreateReplacementToken "{old=$((number - 1)),token={hash=$(digest $number),ttl_s=60,allowed={uses=1,needs_approval=false}}}"
    join $number $number
done
for nodes in 1,2 3; do directory GiveUp "[$nodes]"; done

found quotas
quota() { order SetQuota "{$1={$2}}"; }
user ada writer
for fields in "service='plain.by-a'" "service='none'" "service='plain',bytes=0" "service='plain',bytes=1000" "service='plain'"; do
    quota Bytes "$fields"
done
for fields in "user='ada',rate=0" "user='bob',rate=5" "user='ada',rate=5"; do quota Rate "$fields"; done
quota History "service='plain.by-a'"
for limit in keep_ms=1 keep_ms=60000,max_bytes=0 keep_ms=60000,max_bytes=1000; do quota History "service='plain',limit={$limit}"; done
order RemoveUser "{name='ada'}"
# The row of the quotas, with 2,000 rates.
rows '\0Q\0\3' "@hex 0100d00f$(hex "$(printf '\\004%s\\001' $(seq 1000 2999))")00"
quota Bytes "service='plain',bytes=1"

found following
follow() { directory Backup "{Follow=$1}"; }
report() { follow "{Report={collector='$1',is_leaving=$2,${3:-}}}"; }
for command in Create Verify Prune; do
    for error in '' ",error='no space'"; do backup Report "command='$command',destination=7$error"; done
done
for age in 1000 0; do backup SetMaxAge "max_age_ms=$age"; done
follow "'Show'"
for collector in a b; do follow "{Claim={collector='$collector',after=0}}"; done
each 2 follow "{Begin={collector='a',previous=0}}"
report a false "lag_ms=5,error='no space'"
report b false
report a true
follow "'Stop'"
report a false

found standby
standby() { backup Standby "restore=1000,step=$1"; }
# restore_tokens BY ROLE
restore_tokens() { directory Backup "{SetTokens=[[$(digest $((id += 256))),{role='$2',by='$1',made_ms=1,ends_ms=1800000000000}]]}"; }
aim() { standby "{Aim={round=$1,is_promotion=$2}}"; }
restore_tokens ada admin
backup Begin "backup='b',services=[0,0,0],epoch=9,generations=1"
user bob writer
restore_tokens ada node
for by in ada 'ada for nobody' 'ada for bob'; do restore_tokens "$by" writer; done
order RemoveUser "{name='bob'}"
standby "'Show'"
standby "{Attach={cluster='c',journal=1,ca='pem',services=[{name='plain'}]}}"
restore 1000
for round in 2 1; do aim $round false; done
standby "{Catalog={round=2,services=[{name='plain',dropped=7}],schemas=[$(record plain 1)],unbuilt=['plain.by-a'],recheck=false}}"
restore 1000
standby "'Promote'"
standby "'Open'"
aim 3 false
standby '{Reach={round=2,time_ms=9}}'
each 2 standby "'Open'"
aim 3 true

found recovery
recover() { directory Backup "{Recovery=$1}"; }
range="{start='@plain/',end='@plain/g'}"
replace() { directory ReplaceShards "{recovery={number=$1,backup='b',is_loading=true},shards=[[$range,$2,[1,4]]]}"; }
recover "'Show'"
recover '{Fence={nodes=[2,3]}}'
recover "{Replace={number=1,backup='b',ranges=[[$range,10000000]]}}"
start '{move={shard=1,from=1,to=4}}'
replace 2 20000000
for epoch in 1 10000000 10000000; do replace 1 $epoch; done
each 2 recover '{Finish={number=1}}'
