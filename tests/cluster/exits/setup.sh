# What the commands of `commands.txt` find. Ids that differ from run to run are left in `variables`.
isxctl shard split s-2 --at bb --plan-out old.plan
isxctl service create advertiser --timeout 20s
isxctl service create spare --timeout 20s
isxctl service create bare --timeout 20s
isxctl service create load --timeout 20s
isxctl schema apply -f advertiser.toml -f campaign.toml -f profile.toml --timeout 20s
sed 's/reach = { type = "integer", min = 0/reach = { type = "integer", min = 6/; s/default = 0 }/default = 6 }/' profile.toml > breaking.toml
# An index that no schema wants any more.
printf '%s\n' 'service = "spare"' '[fields]' 'a = { type = "string", index = true }' > spare.toml
isxctl schema apply -f spare.toml --timeout 20s
sed -i 's/, index = true//' spare.toml
isxctl schema apply -f spare.toml --timeout 20s
isxctl campaign put c-1 --data '{"name":"spring","budget":100}' --request-id r-0000000000000000000000000c
isxctl campaign put c-2 --data '{"name":"autumn"}'
for key in p-1 p-2 p-3; do
    isxctl profile put $key --data '{"region":"north"}'
done
# p-1 is stopped with a message under way, p-2 holds a part of the budget, p-3 has nothing with anybody.
isxctl activity reserve profile/p-1 campaign/c-1 --resource budget --amount 10 --deadline 1h
isxctl activity reserve profile/p-2 campaign/c-1 --resource budget --amount 10 --deadline 1h
isxctl activity park profile/p-1 campaign/c-1 --because 'for the test'
isxctl profile send p-1 --to campaign/c-1 --action pause --data '{"reason":"rain"}'
# One call was skipped, and one waits for a worker.
isxctl service create job --timeout 20s
printf '%s\n' 'service = "job"' '[fields]' '[handler.run]' > job.toml
isxctl schema apply -f job.toml --timeout 20s
isxctl entity job put j-1 --data '{}'
isxctl entity job call j-1 run --no-wait --request-id r-0000000000000000000000000w
isxctl handler skip job --key j-1 --id $(isxctl entity job inbox j-1 -o name) --yes
isxctl entity job call j-1 run --no-wait --request-id r-0000000000000000000000000g
# t-1 waits for a worker, t-2 has ended, and t-3 is asked to stop.
printf '%s\n' 'service = "trip"' '[workflow]' > trip.toml
isxctl schema apply --create -f trip.toml --timeout 20s
for key in t-1 t-2 t-3; do isxctl workflow start trip $key; done
isxctl workflow cancel trip t-2 --force --yes
isxctl workflow cancel trip t-3
# A service with history, in which one entity has two versions.
isxctl service create kept --timeout 20s
isxctl service set kept --keep-history 1d --timeout 20s
for n in 1 2; do isxctl entity kept put k-1 --data "{\"n\":$n}"; done
isxctl rule set eu --service campaign --prefix eu- --yes
isxctl user create ada --role viewer
isxctl token create --name n9 --out n9.line
isxctl token create --name n4 --zone z1 --out n4.line
# A host that waits to be let in.
isxd join --token-file n4.line --name n4 --zone z1 --listen 127.0.0.1:9 --dir n4 &
await "isxctl node list -o plain --columns NODE,MEMBERSHIP | grep -q 'n4.pending'"
kill $!
# An operation that is done, and one that goes on for as long as its shard is frozen.
isxctl shard split s-3 --at zz --yes
done=$(isxctl op list --all -o name | tail -1)
isxctl shard freeze s-5 --for 1h
isxctl shard merge s-4 s-5 --yes --no-wait
runs=$(isxctl op list -o name | tail -1)
isxctl shard split s-2 --at bb --plan-out new.plan
isxctl backup create --to backups
printf '%064d\n' 1 > old.key; printf '%064d\n' 2 > new.key
isxctl backup create --to locked --key-file old.key
# Local clusters: one that runs, one that is stopped.
isxctl dev up --nodes 1 --dir "$PWD/halted"
isxctl dev down --dir "$PWD/halted"
isxd inspect --salvage --config halted/n1/isxd.toml --out halted.salvage
isxctl dev up --nodes 1 --dir "$PWD/dev"
isxctl context use test
echo '{"key":"i-1","document":{"name":"a"}}' > good.jsonl
printf '%s\n' '{"key":"i-1","document":{"name":"a"}}' '{"key":"i-2"}' > half.jsonl
echo '{"op":"put","service":"campaign","key":"i-3","document":{"name":"a"}}' > batch.jsonl
sed 's/"campaign"/"nowhere"/' batch.jsonl > nowhere.jsonl
sed 's/"key"/"ifVersion":99,"key"/' batch.jsonl > conflict.jsonl
cat batch.jsonl conflict.jsonl > mixed.jsonl
echo 'cooldown = "5m"' > settings.toml
cat > variables <<END
LOCAL=$PWD
DONE=$done
RUNS=$runs
MESSAGE=$(isxctl entity job inbox j-1 -o name)
WRITER=$(isxctl entity kept history k-1 --timeline -o json | sed -n 's/.*"user": *"\([^"]*\)".*/\1/p' | head -1)
TOKEN=$(isxctl token list -o plain --columns TOKEN,NAME | grep n9 | cut -f1)
END
