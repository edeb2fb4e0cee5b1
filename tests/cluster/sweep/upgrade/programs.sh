# Every command of the released isxctl programs. Each line runs in its own shell, and must succeed.
# `exits CODE COMMAND` expects a failure. `has TEXT` searches its input. `bbddf4b: ` marks commands that begin with that release.
isxctl status; isxctl health; isxctl version --all
isxctl explain ISX-1201; isxctl completion bash; isxctl simulate --nodes 4 --shards 20
isxctl context list; isxctl context show; isxctl context use dev
ISX_CONFIG=other.toml isxctl cluster init --name other --nodes n1=127.0.0.1:7401 --replicas 1 --out other
isxctl rebalance auto off --yes; await idle
isxctl cluster set --heal-after 9m --yes; isxctl cluster show | has 9m
isxctl router set --hops 5 --yes; isxctl router show

# Services and schemas.
isxctl service create advertiser; isxctl service create spare; isxctl service create load
isxctl service set spare --split-size 300MiB --yes; isxctl service list; isxctl service show spare
isxctl schema check -f advertiser.toml -f campaign.toml -f profile.toml
isxctl schema apply -f advertiser.toml -f campaign.toml -f profile.toml --yes
isxctl schema diff -f profile.toml; isxctl schema list; isxctl schema show profile; isxctl schema history profile

# Entities.
isxctl campaign put c-1 --data '{"name":"spring","budget":100}' --request-id r-000000000000140000000000r4
isxctl campaign put c-2 --data '{"name":"autumn"}' --ttl 1h --request-id r-000000000000040000000000r4
isxctl request show r-000000000000040000000000r4 --of campaign/c-2
isxctl campaign patch c-2 --set name=winter; isxctl campaign get c-2 | has winter
exits 4 isxctl campaign put c-2 --data '{"name":"x"}' --if-version 1
isxctl campaign post --data '{"name":"summer","profiles":[{"key":"p-2","region":"north"}]}' --wait children
isxctl campaign history c-2; isxctl campaign watch c-2 --from-start --limit 1; isxctl campaign get c-1 --with children
isxctl campaign delete c-2 --yes; exits 3 isxctl campaign get c-2
isxctl dev data --count 300 > data.jsonl; isxctl entity load import data.jsonl; [ "$(isxctl entity load export | wc -l)" = 300 ]
isxctl campaign list | has c-1
isxctl campaign export --prefix c- > some.jsonl; isxctl campaign import some.jsonl

# Messages and reservations.
isxctl profile put p-1 --data '{}'
for n in 1 2 3; do isxctl activity reserve profile/p-1 campaign/c-1 --resource budget --amount 10 --deadline 1h; done
isxctl activity confirm profile/p-1 campaign/c-1 1; isxctl activity cancel profile/p-1 campaign/c-1 2
isxctl activity operations profile/p-1; isxctl activity ledger
await delivered; isxctl activity park profile/p-1 campaign/c-1 --because test
for n in 1 2; do isxctl profile send p-1 --to campaign/c-1 --action pause; done
isxctl activity list | has parked; isxctl activity show profile/p-1 campaign/c-1; isxctl activity show profile/p-1
isxctl activity skip profile/p-1 campaign/c-1 --because test --confirm profile/p-1
isxctl activity unpark profile/p-1 campaign/c-1; isxctl activity retry profile/p-1 campaign/c-1
await delivered; isxctl activity audit

# Indexes.
isxctl index list; isxctl profile list --where region=north | has p-2
isxctl index verify profile.by-region; isxctl index rebuild profile.by-region
sed -i 's/, index = true//' profile.toml; isxctl schema apply -f profile.toml --allow-breaking --yes
isxctl index drop profile.by-region --yes; isxctl service drop spare --confirm spare

# Rules, plans and operations.
isxctl rule check campaign --zones 2; isxctl rule set campaign --zones 2 --yes; isxctl rule list; isxctl rule rm campaign --yes
isxctl shard list; isxctl shard show s-2; isxctl shard find campaign c-1; isxctl shard verify s-2
isxctl shard lead s-2 --on n2 --pin 1h; isxctl shard lead s-2 --unpin
await idle; isxctl shard split s-2 --at bb --plan-out cut.plan
isxctl plan show cut.plan; isxctl plan check cut.plan; isxctl plan diff cut.plan; isxctl plan apply cut.plan --yes
op=$(newest_op split); isxctl op show $op; isxctl op watch $op; isxctl op wait $op; isxctl op undo $op --yes $(confirm $op)
isxctl shard freeze s-5 --for 1h; isxctl shard merge s-4 s-5 --yes --no-wait; isxctl op list
op=$(newest_op merge); isxctl op pause $op; isxctl op pace $op fast; isxctl op resume $op; isxctl op cancel $op
isxctl shard thaw s-5; await idle
isxctl shard scatter --service campaign --yes; isxctl rebalance plan; isxctl rebalance start --yes
await idle; exits 3 isxctl rebalance pause; exits 3 isxctl rebalance resume; exits 3 isxctl rebalance stop

# Nodes.
isxctl node list; isxctl node show n1; isxctl node label n1 rack=a; isxctl node restart-order; isxctl node ok-to-stop n1
isxctl node maintenance on n3 --for 1m; isxctl node maintenance off n3
drainable n3; isxctl node drain n3 --yes; isxctl node undrain n3; isxctl node stay n3
isxctl token create | has isx-join:
isxctl dev add --zone c; await 'is n4 active && serving && idle'
isxctl node add --name n8 $APPROVE > line; join n8 & await 'pending n8'; isxctl node reject n8 --yes; exits 78 wait $!
isxctl node add --name n9 $APPROVE > line; join n9 & await 'pending n9'; isxctl node approve n9 --yes; wait $!
isxctl node forget n9 --yes $(confirm n9)
isxctl shard move s-2 --from n3 --to n4 --yes
isxctl replica add s-2 --on n3 --because test --yes $(confirm s-2) --dry-run
isxctl replica remove s-2 --from n4 --because test --yes $(confirm s-2) --dry-run
isxctl shard set-replicas s-2 3 --yes
isxctl node leave n4 --dry-run; isxctl node replace n3 --with n4 --confirm n3
isxctl dev kill n2; isxctl campaign get c-1; isxctl dev start n2; await serving; isxctl dev status
isxctl bench --service load --clients 2 --keys 20 --duration 1 --warmup 0 --verify

bbddf4b: isxctl why s-2; isxctl events; isxctl doctor; isxctl top; isxctl heat; isxctl slow; isxctl audit; isxctl metrics
bbddf4b: isxctl console; isxctl client generate --lang python; isxctl man --out pages
bbddf4b: echo '{"op":"put","service":"load","key":"k","document":{}}' | isxctl batch -f -
bbddf4b: isxctl shard hot; isxctl shard history s-2; isxctl replica promote s-2 --on n4
bbddf4b: exits 5 isxctl shard skip-entry s-2 --index 5 --term 1 --dry-run
bbddf4b: isxctl index create campaign name
bbddf4b: isxctl config set heal-after=8m --yes; isxctl config show; isxctl config diff; isxctl config explain cooldown
bbddf4b: isxctl config export > settings.toml; isxctl config validate -f settings.toml
bbddf4b: isxctl token revoke $(isxctl token list -o name | tail -1)
bbddf4b: isxctl user create ada --role viewer; isxctl cert issue ada --out ada; isxctl user list; isxctl user remove ada --confirm ada
bbddf4b: isxctl cert status; isxctl cert renew; isxctl cert issue-admin eve --ca dev/ca.pem --ca-key dev/ca.key --out eve
bbddf4b: isxctl cert issue-node n1 --ca dev/ca.pem --ca-key dev/ca.key --key dev/n1/node.key --out n1.pem
bbddf4b: isxctl context add second --endpoint $FIRST --ca dev/ca.pem --certificate dev/admin.pem --key dev/admin.key
bbddf4b: isxctl context use dev; isxctl context refresh; isxctl context rm second --yes
bbddf4b: isxctl dev chaos heal; isxctl dev time

6edffc8: echo '[handler.ship]' >> profile.toml; isxctl schema apply -f profile.toml --yes
6edffc8: isxctl profile commit o-1 --data '{"put":{},"timers":[{"name":"ship","afterSeconds":3600}]}'; isxctl profile timers o-1 | has ship
6edffc8: isxctl profile call o-1 ship --no-wait --request-id r-0000000000000000000000000g; isxctl profile inbox o-1 | has ship
6edffc8: isxctl handler list; isxctl handler parked profile; isxctl handler retry profile.ship
6edffc8: isxctl handler skip profile --key o-1 --all --yes; exits 5 isxctl profile reply o-1 r-0000000000000000000000000g
6edffc8: isxctl backup create --to backups; isxctl backup list --from backups; isxctl backup show --from backups
6edffc8: isxctl backup verify --from backups; isxctl backup prune --from backups --keep 1 --yes
6edffc8: isxctl profile delete o-1 --yes; isxctl restore plan --from backups --service profile
6edffc8: isxctl restore run --from backups --service profile --yes; isxctl profile get o-1
6edffc8: isxctl user create bob --role writer; isxctl user set bob --scope profile; isxctl cert issue bob --out bob
6edffc8: isxctl cert revoke bob/bob.pem --yes; isxctl cert rotate-ca --out new-ca --dry-run
# A release cannot upgrade the nodes of a later one.
6edffc8: isxctl upgrade status; exits 14 isxctl upgrade plan; exits 14 isxctl upgrade run --restart-with false --yes
6edffc8: exits 14 isxctl upgrade finalize --confirm dev

isxctl dev down; rm -r dev/n3; isxctl dev up; isxctl campaign get c-1 | has spring; isxctl dev down
6edffc8: isxctl recover plan dev/n1/isxd.toml; mv dev damaged; rm contexts.toml; isxctl dev up; await serving
6edffc8: isxctl recover run damaged/n1/data --to salvaged --yes --timeout 60s; isxctl campaign get c-1 | has spring; isxctl dev down
bbddf4b: isxctl demo
