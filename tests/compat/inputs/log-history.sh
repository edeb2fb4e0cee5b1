# Part of log.sh: retained history, the journals of continuous backup, and the rows of a standby.
# as_ada ENTITY CHANGE [FIELDS]
as_ada() {
    apply "{UserWrite={like={user='ada',has_chosen_id=false,write={service='${1%%/*}',key='${1#*/}',id=$((id += 256)),condition='Always',change=$2}},${3:-}}}"
}
trim() { apply "{History={Trim={valid_for=$1,rows='@past plain/a',bytes=100,since_ms=1700000000000,is_shortened=true}}}"; }
erase() { apply "{History={Erase={entity='@$1',resume='',id=$((id += 256)),user='ada'}}}"; }

level=2 begin history 1
keep_history 1 60000
put plain/a '{"n":0}'
for shard in 2 1; do apply '{Level=3}'; done
for setting in 2 1; do keep_history $setting 60000; done
as_ada plain/a "{Put='{\"n\":1}'}"
as_ada plain/a "{Patch='{\"n\":2}'}" 'has_chosen_id=true,trace={trace=7,span=8}'
as_ada plain/a "{Commit=[$(edit Inc n 1),{Send={to=['@plain/x'],body='Delete'}},$(timer t '{At=1}'),{Reserve={holder='@wallet/a',$wanted}},{Ttl=5000}]}"
as_ada plain/a "{Commit=[$(holds n Eq 0)]}"
tick true none
refused plain/a plain/x 1 delete
operate '{Drop={session=1,number=1}}'
for body in "{Merge={patch='{\"m\":1}'}}" "{Call={action='go',params='{}'}}"; do deliver plain/a plain/x "$body"; done
after=6000 apply "{Due='@timers'}"
for change in "{Put='{}'}" "'Delete'"; do as_ada plain/e "$change"; done
for entity in plain/e plain/f plain/z; do erase $entity; done
trim '[9,9]'
trim "'@history 1'"
split plain/d 1000
shard=1000 as_ada plain/e "{Put='{}'}"
shard=2 seal 1000
shard=2 erase plain/h
shard=1000 merge 2
keep_history 3 0
as_ada plain/a "{Put='{}'}"

begin journals 1
put plain/a '{}'
apply '{Journal={Start={journal=1}}}'
stamp='{journal=1,round=1,wall_ms=1700000000000}'
apply '{Journal={Start={journal=1}}}'
put plain/a '{"n":1}'
keep_history 1 60000
each 3 put plain/e% '{}'
send plain/a "'@plain/x'" "'Delete'"
delete plain/e1
apply '{Due=[]}'
stamp='{journal=1,round=2,wall_ms=1700000001000}'
split plain/d 1000
shard=1000 put plain/e '{}'
for journal in 9 1; do apply "{Journal={Trim={journal=$journal,uploaded=1,cursors=[{start='@plain/',uploaded=2,read=3}]}}}"; done
shard=1000 seal 1
shard=1000 apply '{Journal={Start={journal=1}}}'
merge 1000
stamp='{journal=2,round=1,wall_ms=1700000002000}'
each 2 put plain/a '{"n":%}'
unset stamp

begin standby-rows 1
floors='{version=7,sessions=6,closed=5,reservations=4,period=3,place=900}'
clock='{now_ms=9000,first_ms=0,further=[]}'
# apply_cut ROUND VALUE
apply_cut() {
    apply "{ApplyCut={round=$1,place=5,rows=[['@hex $(hex 'plain\0a\0\1')',$2]],floors=$floors,clocks=[[{start='@plain/',end='@plain/d'},$clock]]}}"
}
apply_cut 1 "'@null'"
echo "{restoring=1}"
shard=2 put plain/h '{"n":1}'
for round in 2 2 1; do apply_cut $round "'@row $(hex 'plain\0h\0\1')'"; done
apply_cut 3 "'@null'"
apply "{Open=[$clock,$floors]}"
put plain/a '{}'
