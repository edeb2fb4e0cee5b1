# Quotas, as seen by applications.

fill() { isxctl campaign put "big-$((++filled))" --data "{\"name\":\"$(printf %20000s)\"}" --timeout 60s -q; }

flood() {
    isxctl quota set --service campaign --size 100KiB
    (until [ -e stop ]; do isxctl profile put p-2 --data '{}' --timeout 60s -q > /dev/null || exit 1; done) &
    local other=$!
    trap 'touch stop' EXIT
    await '! fill 2> refusal'
    grep 'campaign has reached its quota of 100 KiB' refusal
    fails 16 ISX-1601 fill
    says 'are refused' isxctl service show campaign
    await 'finding QUOTA_REACHED'
    says 102400 isxctl metrics n1 --match isx_service_quota_bytes -o json
    says spring isxctl campaign get c-1
    isxctl profile send p-1 --to campaign/c-9 --action put --data '{"name":"late"}'
    await 'isxctl why profile/p-1 | grep QUOTA_REACHED'
    fails 3 '' isxctl campaign get c-9
    echo '{"key": "c-8", "name": "x"}' > new.jsonl
    fails 16 'reached its quota' isxctl campaign import new.jsonl --key-field key
    isxctl campaign delete --prefix big- --yes
    await delivered
    says late isxctl campaign get c-9
    touch stop; wait $other
    healthy
}

rate() {
    isxctl user create shop --role writer
    isxctl cert issue shop --out shop
    isxctl quota set --user shop --rate 20
    as_user shop
    await 'ISX_CONFIG=shop.toml puts 40 "a-&" > /dev/null && finding CALLER_THROTTLED'
    local began=$SECONDS
    ISX_CONFIG=shop.toml puts 200 'a-&' &
    ISX_CONFIG=shop.toml puts 200 'z-&'
    wait $!
    # 400 requests at 20 per second take 20 seconds. A slow machine only makes that longer.
    ((SECONDS - began >= 14))
    says '`shop` exceeds its quota of 20' isxctl why caller/shop
    isxctl quota rm --user shop
    healthy
}

as_user() { sed "s|^certificate = .*|certificate = \"$PWD/$1/$1.pem\"|; s|^key = .*|key = \"$PWD/$1/$1.key\"|" contexts.toml > "$1.toml"; }

scoped_user() {
    printf 'service = "job"\nhandler.run = {}\n' > job.toml
    isxctl service create job --schema job.toml
    isxctl entity job put j-1 --data '{}'
    isxctl entity job call j-1 run --no-wait
    printf 'service = "task"\nhandler.run = {}\n' > task.toml
    isxctl service create task --schema task.toml
    isxctl user create team --role writer --scope job --scope task/t-
    isxctl cert issue team --out team
    isxctl quota set --service campaign --size 1GiB
    isxctl quota set --service job --size 1GiB
    as_user team
    export ISX_CONFIG=team.toml
    says 'job.*run' isxctl handler list job
    await 'isxctl why job/j-1 | grep NO_WORKER'
    fails 6 'limited to job, task/t-' isxctl handler list task
    [ "$(isxctl handler list -o name)" = job.run ]
    says 'task is not listed' isxctl handler list
    fails 6 'why task/KEY' isxctl why task
    fails 6 'why task/KEY' isxctl why task.run
    says NO_WORKER isxctl why job
    says 'task may be over its quota' isxctl why task/t-1
    says 'wholly in your scope' isxctl quota list
    for noun in handler quota; do isxctl $noun list -o json | grep -E '^  "complete": false'; done
    [ "$(isxctl quota list -o name)" = job ]
    await 'isxctl quota list -o plain --columns USED | grep "[0-9]"'
    fails 3 'no service' isxctl why campaign/c-1
    fails 10 'no such pair in the shards that answered' isxctl activity list --parked
    fails 6 'activity list --of' isxctl activity list --parked --of task
    isxctl activity list --parked --of task/t-1
}

scoped_messages() {
    scoped() { isxctl user create "$1" --role writer "${@:2}"; isxctl cert issue "$1" --out "$1"; as_user "$1"; }
    scoped receiver --scope campaign; scoped prefix --scope profile/p-; scoped both --scope campaign --scope profile
    for key in p-8 p-9; do isxctl profile put $key --data '{}'; done
    isxctl profile send p-8 --to campaign/c-8 --action put --wait children
    isxctl activity park profile/p-8 campaign/c-8 --because test
    isxctl profile send p-8 --to campaign/c-8 --action put
    ISX_CONFIG=receiver.toml says 'cannot list all senders' isxctl why campaign/c-8
    ISX_CONFIG=prefix.toml says 'sends nothing to campaign/c-8' isxctl why profile/p-8
    ISX_CONFIG=prefix.toml isxctl why profile/p-9 > bystander
    [ -z "$(grep MESSAGES_PARKED bystander)" ]
    isxctl quota set --service campaign --size 1KiB
    await '! fill'
    isxctl profile send p-9 --to campaign/c-9 --action put
    await 'ISX_CONFIG=both.toml isxctl why profile/p-9 | grep "QUOTA_REACHED: campaign"'
}

restored() {
    isxctl user create shop --role writer
    isxctl quota set --user shop --rate 20
    isxctl quota set --service campaign --size 1KiB
    await '! fill'
    isxctl backup create --to backups
    isxctl dev down
    isxctl dev up --fresh --yes
    isxctl restore run --from backups --yes
    says 'shop.*20' isxctl quota list
    await 'finding QUOTA_REACHED'
    fails 16 ISX-1601 fill
}
