# Faults on separate network namespaces. Host N has the address 10.0.0.N and the name hN.test; the operator is on the bridge.
# Each function causes one fault, requires its true cause from `isxctl health`, follows the advice, and requires a cluster without findings.

on() { nsenter "--net=/run/netns/h$1" "${@:2}"; }
declare -A pid
# `start HOST [FOLDER]`
start() { nsenter "--net=/run/netns/h$1" isxd run --config "${2:-lab/n$1}/isxd.toml" >> "h$1.log" 2>&1 & pid[$1]=$!; }
stop() { kill "-${2:-TERM}" "${pid[$1]}"; wait "${pid[$1]}" || true; }
restart() { stop "$1"; start "$@"; }
# `drop HOST MATCH` drops the packets that the host would receive.
drop() { on "$1" nft "add table ip fault; add chain ip fault in { type filter hook input priority 0; }; add rule ip fault in $2 drop"; }
heal() { on "$1" nft flush ruleset; }

prepare() {
    local n
    mount -t tmpfs tmpfs /run
    for n in 1 2 3 4; do echo "10.0.0.$n h$n.test"; done > hosts
    mount --bind hosts /etc/hosts
    ip link set lo up
    ip link add switch up type bridge
    ip address add 10.0.0.100/24 dev switch
    for n in 1 2 3 4; do
        ip netns add h$n
        ip link add h$n master switch up type veth peer name eth0 netns h$n
        on $n sh -c "ip address add 10.0.0.$n/24 dev eth0; ip link set eth0 up; ip link set lo up"
    done
    isxctl cluster init --name lab --nodes n1=h1.test:7401,n2=10.0.0.2:7401,n3=h3.test:7401 --http-port 8401 --out lab
    for n in 1 2 3; do start $n; done
    await serving; settle; write; resolved
}

# `diagnosed CODE CAUSE ADVICE` waits for such a finding, and leaves its advice in $advice. No finding may suggest a destructive step.
diagnosed() {
    code=$1 cause=$2 wanted=$3
    await 'isxctl health -o plain --columns CODE,WHAT,NEXT > why.txt 2>&1; found=$(grep -E -m1 "^$code.*$cause.*$wanted" why.txt)'
    echo "$found"
    advice=${found##*$'\t'}
    fails 1 '' grep -E "${DESTRUCTIVE:-isxctl recover|--replaces|node forget}" why.txt
}
# These notes depend on the machine, or outlast their cause.
LASTING='CHECK_FAILED|LINK_FLAPS|NODE_STALLED'
resolved() { await '[ -z "$(isxctl health -o name 2>&1 | grep -E "^[A-Z_]+$" | grep -Ev "${IGNORED:-^$}|$LASTING")" ]'; healthy; }

operator_cut_off() {
    drop 1 'ip saddr 10.0.0.100'; drop 2 'ip saddr 10.0.0.100'
    diagnosed NODE_UNREACHABLE_HERE 'answers through n3, but not this machine' 'allow UDP from this machine'
    isxctl health --exit-code
    heal 1; heal 2; resolved
}

packet_loss() {
    drop 2 'numgen random mod 100 < 30'
    (while :; do puts 200 'd-&' > /dev/null 2>&1 || true; done) &
    diagnosed PACKET_LOSS 'n2 loses up to' 'repair the network of n2'
    kill $!; heal 2; resolved
}

small_mtu() {
    drop 2 'meta length > 1200'; restart 2
    diagnosed '(PATH_MTU|NODE_DOWN)' 'drops datagrams of 1,200 bytes' 'raise the MTU of the network of n2'
    heal 2; resolved
}

stale_dns_record() {
    stop 3; start 4 lab/n3
    diagnosed ADDRESS_UNREACHABLE n3 'correct the DNS record of h3.test'
    sed 's/10.0.0.3/10.0.0.4/' hosts > new; cat new > hosts
    resolved
}

stopped_daemon() {
    stop 2
    diagnosed NODE_DOWN 'n2 stopped .* ago' 'start isxd on n2'
    start 2; resolved
}

crash_loop() {
    for _ in 1 2 3; do stop 2 KILL; start 2; await serving; done
    diagnosed NODE_CRASHED 'n2 restarted after a fault 3 times' 'read the logs'
    restart 2; resolved
}

unwritable_files() {
    chattr -R +i lab/n2/data
    puts 20 'd-&' > /dev/null
    wait "${pid[2]}" || chattr -R -i lab/n2/data
    diagnosed NODE_DOWN 'n2 stopped.*not permitted' 'correct that on n2, and start isxd'
    start 2; IGNORED=NODE_CRASHED resolved
    restart 2; resolved
}

foreign_node() {
    ISX_CONFIG=other.toml isxctl cluster init --name other --nodes n1=10.0.0.2:7401 --out other
    stop 2; start 2 other/n1
    diagnosed NODE_DOWN 'another' 'stop the isxd of the other cluster at 10.0.0.2:7401'
    restart 2; resolved
}

deleted_files() {
    mv lab/n2/data moved
    DESTRUCTIVE='isxctl recover' diagnosed DATA_DELETED 'n2: its data files were deleted or moved' 'isxctl health DATA_DELETED'
    mv moved lab/n2/data; resolved
}

truncated_log() {
    truncate --size 0 lab/n2/data/log.wal
    DESTRUCTIVE='isxctl recover' diagnosed DATA_DELETED n2 'isxctl health DATA_DELETED'
}

never_started() {
    isxctl node add --name n4 --no-approval | on 4 isxd join --name n4 --listen 10.0.0.4:7401 --dir lab/n4
    diagnosed NODE_NOT_STARTED 'n4 has joined, but has never connected' 'start isxd on n4'
    start 4
    await 'is_member n4 active'; resolved
    on 4 curl -fsk https://10.0.0.4:8401/livez
}

replacement_waits() {
    stop 4 KILL; rm -r lab/n4
    isxctl node add --replaces n4 | on 4 isxd join --name n5 --listen 10.0.0.4:7401 --dir lab/n5 &
    local join=$!
    diagnosed NODE_PENDING 'n5 .* waits for approval' 'isxctl node approve n5'
    eval "$advice --yes"; wait $join
    start 4 lab/n5
    await 'is_member n5 active && idle'; resolved
}

no_gateway() {
    cp lab/n2/isxd.toml original
    sed -i '/^\[http\]/,+1d' lab/n2/isxd.toml; restart 2
    diagnosed SETTINGS_DIFFER 'not set on n2.*no HTTP gateway' 'set `http.listen` on n2'
    cp original lab/n2/isxd.toml; restart 2; resolved
}

expired_gateway_certificate() {
    cp expired.pem gateway.pem
    configure n2 http certificate "$PWD/gateway.pem"; configure n2 http key "$PWD/gateway.key"; restart 2
    diagnosed CERTIFICATE_ENDS "gateway's certificate" 'replace the files'
    cp valid.pem gateway.pem; IGNORED=SETTINGS_DIFFER resolved
    cp original lab/n2/isxd.toml; restart 2; resolved
}
configure() { sed -i "/^\[$2\]/a $3 = \"$4\"" "lab/$1/isxd.toml"; }

# Each pull takes a task and abandons it.
start_worker() {
    (while :; do
        curl -s --max-time 1 --cacert lab/ca.pem -H "authorization: Bearer $(cat token)" --json '{"handlers": ["job.run"]}' https://h1.test:8401/v1/_work > pull.log || true
        sleep 0.2
    done) &
    worker=$!
}
new_token() { rm -f token; isxctl token create --http --user worker --out token "$@"; }

narrow_scope() {
    printf 'service = "job"\nhandler.run = {}\n' > job.toml
    isxctl service create job --schema job.toml
    isxctl entity job put j-1 --data '{}'
    isxctl entity job call j-1 run --no-wait
    isxctl user create worker --role writer --scope job/x-
    new_token; start_worker
    await 'finding NO_WORKER'
    await 'grep "limited to job/x-: this needs all of job" pull.log'
    await 'isxctl audit | grep "worker.*limited to job/x-.*refused"'
    isxctl user set worker --scope job
    await '! finding NO_WORKER'
    kill $worker
    isxctl entity job delete j-1 --yes
}

expired_token() {
    new_token --ttl 90s; start_worker
    diagnosed TOKEN_EXPIRES 'user worker' 'isxctl token create'
    diagnosed TOKEN_EXPIRED 'user worker' 'isxctl token create'
    new_token
    await '! finding TOKEN_'
    kill $worker
}

failing_backup() {
    touch backups
    isxctl backup create --to backups && exit 1
    diagnosed BACKUP_FAILED 'cannot open backups' 'isxctl health BACKUP_FAILED'
    rm backups; isxctl backup create --to backups
    await '! finding BACKUP'
}

settings_beside_an_isolated_node() {
    drop 2 'ip saddr { 10.0.0.1, 10.0.0.3 }'; drop 1 'ip saddr 10.0.0.2'; drop 3 'ip saddr 10.0.0.2'
    isxctl --endpoint n1@h1.test:7401 service set campaign --split-size 444MiB --yes
    says 'split at +444' isxctl --endpoint n2@10.0.0.2:7401 service show campaign
    # One of the two leads the directory. While isxctl cannot reach it, the other still has newer settings than n2.
    local n
    for n in 1 3; do
        drop $n 'ip saddr 10.0.0.100'
        says 'split at +444' isxctl --endpoint n2@10.0.0.2:7401 service show campaign --timeout 2s
        heal $n; drop $n 'ip saddr 10.0.0.2'
    done
    drop 1 'ip saddr 10.0.0.100'; drop 3 'ip saddr 10.0.0.100'
    for n in 'service show campaign' 'service list' 'router show' simulate; do
        says 'warning: .*may be out of date' isxctl --endpoint n2@10.0.0.2:7401 $n --timeout 2s
    done
    heal 1; heal 2; heal 3; resolved
}

broken_link() {
    drop 2 'ip saddr 10.0.0.1 meta l4proto udp'
    diagnosed LINK_DOWN 'n[12] has no connection to n[12]' 'allow UDP between'
    [ "$(isxctl health -o name | grep -c LINK_DOWN)" = 1 ]
    says 'no further node may be lost' isxctl status
    stop 3
    diagnosed SHARD_NO_QUORUM . .
    heal 2; start 3; resolved
}

unmounted_volume() {
    stop 3; mv lab/n3/data volume; start 3
    DESTRUCTIVE=$'\tisxctl node add' diagnosed DATA_MISSING n3 'mount the volume of n3 and start isxd'
    wait "${pid[3]}" || true
    rm -rf lab/n3/data; mv volume lab/n3/data; start 3; resolved
}

blocked_gateway() {
    drop 2 'tcp dport 8401'
    diagnosed CHECK_FAILED 'gateway on n2' 'allow TCP from HTTP clients'
    isxctl doctor > why.txt 2>&1 || true
    grep 'allow TCP from HTTP clients to 10.0.0.2:8401' why.txt
    heal 2
    isxctl doctor > why.txt 2>&1 || true
    fails 1 '' grep 'allow TCP' why.txt
}

too_many_connections() {
    stop 2
    prlimit --nofile=96 nsenter --net=/run/netns/h2 isxd run --config lab/n2/isxd.toml >> h2.log 2>&1 &
    pid[2]=$!
    await serving
    (while :; do
        curl -s --parallel --parallel-immediate --parallel-max 60 --max-time 5 --cacert lab/ca.pem --cert lab/admin.pem --key lab/admin.key \
            'https://10.0.0.2:8401/v1/campaign/c-1?[1-300]' > /dev/null 2>&1 || true
    done) &
    diagnosed CALLER_THROTTLED 'n2.*connections.*limit on open files' 'isxctl doctor --node n2'
    kill $!; restart 2; resolved
}

flapping_link() {
    (while :; do ip link set h2 down; sleep 4; ip link set h2 up; sleep 4; done) &
    diagnosed LINK_FLAPS 'n2 lost contact with n1.*n3 at least 3 times' 'repair the network of n2'
    kill $!; ip link set h2 up; resolved
}

starved_node() {
    (while :; do kill -STOP "${pid[3]}"; sleep 0.18; kill -CONT "${pid[3]}"; sleep 0.02; done) &
    diagnosed NODE_STALLED 'n3 got no CPU' 'check the CPU quota'
    kill $!; kill -CONT "${pid[3]}"; resolved
}

broken_configuration() {
    echo 'half an edit' >> lab/n2/isxd.toml
    diagnosed TASK_FAILING 'n2 cannot load its configuration.*isxd.toml' 'correct'
    fails 5 'n2 .* would not start again' isxctl node ok-to-stop n2
    on 1 curl -fs --cacert lab/ca.pem --cert lab/admin.pem --key lab/admin.key https://h1.test:8401/metrics > metrics.txt
    grep -F 'isx_health_findings{node="n1",code="TASK_FAILING",severity="WARN"} 1' metrics.txt
    sed -i '$d' lab/n2/isxd.toml; resolved
}

stolen_address() {
    local n thief
    thief=$(on 4 ip -brief link show eth0 | awk '{ print $3 }')
    on 4 ip address add 10.0.0.2/24 dev eth0
    ip neighbour replace 10.0.0.2 lladdr "$thief" dev switch
    for n in 1 3; do on $n ip neighbour replace 10.0.0.2 lladdr "$thief" dev eth0; done
    diagnosed NODE_DOWN 'n2 .*another host probably has its IP address' 'arping'
    on 4 ip address delete 10.0.0.2/24 dev eth0
    ip neighbour delete 10.0.0.2 dev switch
    for n in 1 3; do on $n ip neighbour delete 10.0.0.2 dev eth0; done
    resolved
}

no_file_descriptors() {
    prlimit --pid "${pid[2]}" --nofile="$(($(ls "/proc/${pid[2]}/fd" | wc -l) + 3))"
    diagnosed CHECK_FAILED 'open-files on n2' 'LimitNOFILE'
    restart 2; resolved
}

# The finding appears when the collector or the standby is a minute behind.
failing_followers() {
    python3 "$REPO/tests/cluster/backup/store.py" > store.port 2> store.log &
    await '[ -s store.port ]'
    export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_ENDPOINT_URL=http://127.0.0.1:$(cat store.port)
    isxctl backup follow --to s3://b --once
    ISX_CONFIG=standby.toml isxctl cluster init --name standby --nodes n1=10.0.0.4:7401 --out standby
    start 4 standby/n1
    ISX_CONFIG=standby.toml await serving
    ISX_CONFIG=standby.toml isxctl standby follow --from s3://b --once --yes

    touch revoked
    isxctl backup follow --to s3://b && exit 1
    ISX_CONFIG=standby.toml isxctl standby follow --from s3://b && exit 1
    diagnosed BACKUP_BEHIND 'last error.*(403|InvalidAccessKeyId)' 'correct that error'
    ISX_CONFIG=standby.toml diagnosed STANDBY_BEHIND 'last error.*(403|InvalidAccessKeyId)' 'correct that error'

    mv revoked congested
    isxctl backup follow --to s3://b &
    diagnosed BACKUP_BEHIND 'last error.*is slow' 'correct that error'
    rm congested
    await '! finding BACKUP_BEHIND'
    kill $!
}

congested_uplink() {
    on 2 tc qdisc add dev eth0 root tbf rate 2mbit burst 4k latency 2s
    nsenter --net=/run/netns/h2 python3 -c 'import socket
out = socket.socket(type=socket.SOCK_DGRAM)
while True: out.sendto(bytes(1400), ("10.0.0.100", 9))' &
    diagnosed LINK_SLOW 'n2 has round trips' 'congests the network of n2'
    kill $!; on 2 tc qdisc delete dev eth0 root; resolved
}

hung_worker() {
    printf '%s\n' 'service = "job"' 'handler.run = { create = true, timeout = "2s", attempts = 1000 }' > job.toml
    isxctl service create job --schema job.toml
    isxctl entity job call j-1 run --no-wait
    (while :; do
        curl -s --cacert lab/ca.pem --cert lab/admin.pem --key lab/admin.key https://10.0.0.2:8401/v1/_work \
            --json '{"handlers":["job.run"],"waitSeconds":2}' > /dev/null || true
    done) &
    diagnosed HANDLER_FAILING 'job.run .*lease expired' 'isxctl why job/j-1'
    kill $!
}
