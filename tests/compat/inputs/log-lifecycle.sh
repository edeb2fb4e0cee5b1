# Part of log.sh: feature levels, reclaiming, restores and access lists.

level=1 begin levels 5
schema campaign advertiser profile
put campaign/c '{"name":"c","budget":100}'
reserve 1 30
patch campaign/c '{"budget":10}'
apply '{Level=2}'
patch campaign/c '{"budget":10}'
shard=1
open
apply "'Legacy'"
put plain/a '{ "n": 1.50 }'
close
chosen 900
chosen 1
each 2 apply '{Level=2}'
chosen 1
shard=2
seal 1
apply '{Level=2}'
shard=1 merge 2

begin reclaiming 1
reclaim() { apply "{Reclaim={rows='@keys plain',deleted_before_ms=$1}}"; }
shut() { apply "{Close={epoch=$(now),left_epoch=$closed,place=$1}}"; }
each 12 put plain/a '{"n":%}'
each 12 put plain/b '{"n":%}'
send plain/b "'@plain/x'" "'Delete'"
for key in a b; do delete plain/$key; done
reclaim 1800000000000
after=2000000 reclaim 1
reclaim 1800000000000
put plain/c '{}'
shard=2
shut 9
each 2 shut 0

begin loading 1
echo "{restoring=1}"
shard=2 put plain/h '{"n":1}'
put plain/a '{}'
freeze 1000
for first in 0 0; do apply "{Load={first=$first,rows=[['@hex $(hex 'plain\0a\0\1')','@row $(hex 'plain\0h\0\1')']]}}"; done
each 2 apply '{Open=[{now_ms=9000,first_ms=0,further=[]},{version=7,sessions=6,closed=5,reservations=4,period=3,place=2}]}'
for key in a b; do put plain/$key '{}'; done

level=1 found finalizing
user ada writer
order RemoveUser "{name='ada'}"
catalog 0 "$(record plain 1 'service = "plain"')" "$index"
for fenced in 1,2 1,2,3,4; do directory Level "{level=2,fenced=[$fenced]}"; done
order Finalize '{level=2}'
catalog 1 "$(record plain 2)" "{like=$index,name='plain.by-b'}"
for pass in Settle Prune Resend Deliver; do
    directory Rebuilt "{name='plain.by-b',number='@rebuild plain.by-b',cursor={pass='$pass',row='a'}}"
done
directory Rebuilt "{name='plain.by-b',number='@rebuild plain.by-b'}"
for fields in "service='plain.by-a'" "service='none'" "service='plain',after_ms=86400000" "service='plain'"; do
    order SetRetention "{$fields}"
done
for pair in 9,1 4,2 4,3; do
    order CreateReplacementToken "{old=${pair%,*},token={hash=$(digest ${pair#*,}),ttl_s=60,allowed={uses=1,needs_approval=false}}}"
done
join 3 5

found scopes
access() { order Access "{$1={$2}}"; }
grant() { echo "{service='plain',prefix='$1'}"; }
for fields in "role='admin',scope=[$(grant a)]" "role='writer',scope=[]" "role='writer',scope=[$(grant a)]" \
    "role='writer',scope=[$(grant a)]" "role='writer',scope=[$(grant b)]"; do
    access CreateUser "name='ada',$fields"
done
for fields in "name='bob'" "name='ada'" "name='ada',scope=[$(grant ''),{service='advertiser',prefix='eu-'}]"; do
    access SetScope "$fields"
done
for fields in "user='bob'" "user='ada',role='admin'" "user='ada',role='viewer'"; do
    order CreateUserToken "{hash=$(digest 1),ttl_s=60,$fields}"
done
order CreateUserToken "{hash=$(digest 2),ttl_s=60,user='ada'}"
each 2 access Revoke "key='0123456789ab'"
order RemoveUser "{name='ada'}"
each 9 access CreateUser "name='u%',role='viewer',scope=[$(for n in $(seq 64); do grant "$n$long" | tr '\n' ,; done)]"
# The row of the access list, with 10,000 revoked keys.
rows '\0A\0\3' "@hex 0100904e$(hex "$(printf '\\005%s' $(seq 10000 19999))")00"
access Revoke "key='0123456789ab'"

found restores
backup() { directory Backup "{$1={$2}}"; }
restore() { directory RestoreService "{restore=$1,new={name='plain',replicas=1,cuts=['@plain/m'],nodes=[[1],[2]]},service=$(service plain)}"; }
directory Backup "'Catalog'"
for fields in cut_ms=7,max_age_ms=1000 cut_ms=6; do backup Record "backup='b',$fields"; done
for services in 0 0,0,0 0,0,0; do backup Begin "backup='b',services=[$services],epoch=9,generations=1"; done
create other 1 '' '[1]'
backup AddService "restore=1000,service=$(service plain),cuts=[]"
for number in 9 1000 1000; do restore $number; done
backup SetSchemas "restore=1000,schemas=[$(record plain 1)],unbuilt=[],recheck=true"
for phase in Loading Opening Done; do backup Advance "restore=1000,phase='$phase'"; done
