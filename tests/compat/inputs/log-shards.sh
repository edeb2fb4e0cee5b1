# Part of log.sh: splits, merges, freezes and changes of replicas. $epoch overrides the shard's current epoch.
now() { echo "${epoch:-\"@epoch $shard\"}"; }
split() { apply "{Split={epoch=$(now),at='@$1',child=$2,id=1}}"; }
seal() { apply "{Seal={epoch=$(now),into=$1,left_epoch=${2:-\"@epoch $1\"},id=1}}"; }
merge() { apply "{Merge={left_epoch=$(now),right={like='@shard $1',${2:-}},id=1}}"; }
unseal() { apply "{Unseal={proof={like='@shard $1',${2:-}},id=1}}"; }
freeze() { apply "{Freeze={for_ms=$1,id=1}}"; }
change() { apply "{ChangeReplicas={epoch=$(now),changes=[$1],id=1}}"; }
quarantine() { apply "{Quarantine={replica=$1}}"; }
# The commands that a frozen or sealed shard may refuse.
traffic() {
    request=1 put "$1" '{}'
    put "$1" '{}'
    deliver "$1" plain/x "'Delete'"
    acknowledge "$1" plain/x 1 "'Idle'"
    apply '{Due=[]}'
}
closed=$((1 << 48))

begin splits 1
request=1 put plain/a '{}'
request=$((1 << 32 | 0xc1)) write plain/e "{PutFor={document='{}',ttl_ms=60000}}"
epoch=9 split plain/d 1000
split plain/x 1000
split plain/d 1
split plain/d 1000
split plain/d 1000
freeze 5000
traffic plain/a
seal 2
shard=1000
after=30000 request=1 put plain/f '{}'
seal 1000
seal 1 $closed
epoch=9 seal 1
shard=1 merge 1000
seal 1
seal 1
traffic plain/f
freeze 1
split plain/e 1001
quarantine 2
change '{Remove={replica=3}}'
shard=1 merge 1000
unseal 1
shard=1 freeze 0
shard=1 apply "{BumpEpoch={epoch='@epoch 1',id=1}}"
unseal 1 'absorbed=[1000]'
unseal 1
seal 1
shard=1
epoch=1 merge 1000
merge 1000 "range={start='@plain/e',end='@plain/g'}"
merge 1000 "replicas=[{node=1,id=1,role='Voter'}]"
merge 1000
merge 2 id=1000
for wait in 20000 20000; do after=$wait apply "{Due='@timers'}"; done
put plain/f '{}'
shard=8 seal 7
shard=7 merge 8
# The right shard is missing on this node.
shard=2 merge 3 'id=99,sealed={into=2,left_epoch=1,index=9,term=9}'

begin replicas 1
epoch=9 change '{Remove={replica=3}}'
for changes in '{AddLearner={node=4,replica=4}}' '{AddLearner={node=2,replica=1000}}' '{Promote={replica=9}}' \
    '{Demote={replica=2}},{Remove={replica=2}}' '{AddLearner={node=4,replica=1000}},{AddLearner={node=5,replica=1001}}' \
    "$(list 3 '{Remove={replica=%}}')" '{AddLearner={node=4,replica=1000}}' '{AddLearner={node=4,replica=1000}}'; do
    change "$changes"
done
seal 2
change '{Promote={replica=1000}},{Demote={replica=3}}'
split plain/d 1001
apply "'LeaveJoint'"
apply "'LeaveJoint'"
change '{Remove={replica=3}}'
for replica in 9 2 2 1000 1; do quarantine $replica; done
change '{Remove={replica=2}}'
shard=2
# A change of replicas in an ordinary entry.
open
apply '{Due=[]}'
change '{Remove={replica=3}}'
close
open
quarantine 1
seal 0 $closed
close

begin closing 1
put plain/a '{}'
seal 0 $closed
send plain/a "'@plain/x'" "'Delete'"
delete plain/a
seal 0 $closed
deliver plain/a plain/x "'Delete'"
seal 0 $closed
shard=2
seal 0 $closed
put plain/h '{}'
shard=3
rows 'plain\0q\0\2' '@hex 00' 100001
seal 0 $closed
