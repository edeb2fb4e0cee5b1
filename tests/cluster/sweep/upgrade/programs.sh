# Every command in the manual of the previous release. Each line runs in its own shell, and must succeed.
# `exits CODE COMMAND` expects a failure. `has TEXT` searches its input. `finalized.sh` has the other functions.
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
op=$(newest_op split); isxctl op show $op; isxctl op watch $op; isxctl op wait $op; isxctl op undo $op --yes --confirm $op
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
isxctl node add --name n8 > line; join n8 & await 'pending n8'; isxctl node reject n8 --yes; exits 78 wait $!
isxctl node add --name n9 > line; join n9 & await 'pending n9'; isxctl node approve n9 --yes; wait $!
isxctl node forget n9 --yes --confirm n9
isxctl shard move s-2 --from n3 --to n4 --yes
isxctl replica add s-2 --on n3 --because test --yes --confirm s-2 --dry-run
isxctl replica remove s-2 --from n4 --because test --yes --confirm s-2 --dry-run
isxctl shard set-replicas s-2 3 --yes
isxctl node leave n4 --dry-run; isxctl node replace n3 --with n4 --confirm n3
isxctl dev kill n2; isxctl campaign get c-1; isxctl dev start n2; await serving; isxctl dev status
isxctl bench --service load --clients 2 --keys 20 --duration 1 --warmup 0 --verify

# Monitoring, settings and access.
isxctl why s-2; isxctl events; isxctl doctor; isxctl top; isxctl heat; isxctl slow; isxctl audit; isxctl metrics
isxctl console; isxctl client generate --lang python --package; isxctl man --out pages
echo '{"op":"put","service":"load","key":"k","document":{}}' | isxctl batch -f -
isxctl shard hot; isxctl shard history s-2; isxctl replica promote s-2 --on n4
exits 5 isxctl shard skip-entry s-2 --index 5 --term 1 --dry-run
isxctl index create campaign name
isxctl config set heal-after=8m --yes; isxctl config show; isxctl config diff; isxctl config explain cooldown
isxctl config export > settings.toml; isxctl config validate -f settings.toml
isxctl token revoke $(isxctl token list -o name | tail -1)
isxctl user create ada --role viewer; isxctl cert issue ada --out ada; isxctl user list; isxctl user remove ada --confirm ada
isxctl cert status; isxctl cert renew; isxctl cert issue-admin eve --ca dev/ca.pem --ca-key dev/ca.key --out eve
isxctl cert issue-node n1 --ca dev/ca.pem --ca-key dev/ca.key --key dev/n1/node.key --out n1.pem
isxctl context add second --endpoint $FIRST --ca dev/ca.pem --certificate dev/admin.pem --key dev/admin.key
isxctl context use dev; isxctl context refresh; isxctl context rm second --yes
isxctl dev chaos heal; isxctl dev time

# Handlers, backups and users.
echo '[handler.ship]' >> profile.toml; isxctl schema apply -f profile.toml --yes
isxctl profile commit o-1 --data '{"put":{},"timers":[{"name":"ship","afterSeconds":3600}]}'; isxctl profile timers o-1 | has ship
isxctl profile call o-1 ship --no-wait --request-id r-0000000000000000000000000g; isxctl profile inbox o-1 | has ship
isxctl profile put o-2 --data {}; isxctl profile call o-2 ship --no-wait --request-id r-0000000000000000000000001g; isxctl profile cancel o-2 r-0000000000000000000000001g
isxctl handler list; isxctl handler parked profile; isxctl handler retry profile.ship
isxctl handler skip profile --key o-1 --all --yes; exits 5 isxctl profile reply o-1 r-0000000000000000000000000g
isxctl backup create --to backups; isxctl backup list --from backups; isxctl backup show --from backups
isxctl backup verify --from backups; isxctl backup prune --from backups --keep 1 --yes
isxctl profile delete o-1 --yes; isxctl restore plan --from backups --service profile
isxctl restore run --from backups --service profile --yes; isxctl profile get o-1
isxctl user create bob --role writer; isxctl user set bob --scope profile; isxctl cert issue bob --out bob
isxctl cert revoke bob/bob.pem --yes; isxctl cert rotate-ca --out new-ca --dry-run
isxctl upgrade status; upgrades isxctl upgrade plan; upgrades isxctl upgrade run --restart-with false --yes
upgrades isxctl upgrade finalize --confirm dev

# History, workflows, quotas and restarts.
isxctl service set profile --keep-history 1d --yes; for n in 1 2; do isxctl profile put h --data "{\"reach\":$n}"; done
isxctl profile revert h --to 1 --yes; isxctl profile get h -o json | has '"reach": 1'
since=$(date -u +%FT%T.%3NZ); isxctl profile patch h --set reach=3; isxctl undo --by operator --since $since --service profile --dry-run | has profile/h
printf '%s\n' 'service = "trip"' '[workflow]' | isxctl schema apply --create -f - --yes
isxctl workflow start trip t-1; isxctl workflow signal trip t-1 approve --data 77; isxctl workflow show trip t-1 | has 77
isxctl workflow list trip | has t-1; isxctl workflow cancel trip t-1 --force --yes; exits 5 isxctl workflow result trip t-1
isxctl quota set --service load --size 1GiB --yes; isxctl quota list | has load; isxctl quota rm --service load --yes
isxctl health --mute DISK_SLOW --for 1h; isxctl node restart n2 --restart-with 'isxctl dev kill n2; isxctl dev start n2' --yes

# Continuous backups and containers.
isxctl backup set --max-age 1d --yes; for key in a b; do openssl rand -hex 32 > $key.key; chmod 600 $key.key; done
isxctl backup follow --to rounds --key-file a.key --once; isxctl backup unfollow --yes --confirm dev
isxctl backup rekey --from rounds --key-file a.key --new-key-file b.key --yes
standby; up --nodes 1; isxctl standby follow --from rounds --key-file b.key --once --yes
standby; isxctl standby promote --from rounds --key-file b.key --yes; isxctl campaign get c-1 | has spring; isxctl dev down
isxctl container init > isx.secret; [ -s isx.secret ]
ISX_NODE_LISTEN=$SPARE ISX_HTTP_LISTEN=$SPARE isxctl container run --dir container 2> container.log & await 'grep "serves on" container.log'; kill $!; wait $!

# Recovery.
isxctl dev down; rm -r dev/n3; isxctl dev up; isxctl campaign get c-1 | has spring; isxctl dev down
isxctl recover plan dev/n1/isxd.toml; mv dev damaged; rm contexts.toml; isxctl dev up; await serving
isxctl recover run damaged/n1/data --to salvaged --yes --timeout 60s; isxctl campaign get c-1 | has spring; isxctl dev down
isxctl demo
