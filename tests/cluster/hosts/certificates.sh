# CA rotation and the gateway's certificates.

# `user NAME` creates a writer whose context is in NAME.toml.
user() {
    isxctl user create "$1" --role writer; isxctl cert issue "$1" --out "$1"
    ISX_CONFIG=$1.toml isxctl context add own --endpoint "$(setting n1 node.listen)" --ca "$1/ca.pem" --certificate "$1/$1.pem" --key "$1/$1.key"
}

rotation_under_load() {
    user shop; user late
    ISX_CONFIG=shop.toml isxctl bench --service profile --verify --clients 4 --rate 50 --keys 500 --warmup 0s --duration 4m \
        --timeout 60s --yes -o json > bench.json 2> bench.log &
    local bench=$!
    progress() { local before; before=$(isxctl profile export -q | cksum); await '[ "$(isxctl profile export -q | cksum)" != "$before" ]'; }
    progress

    # What an early interruption leaves.
    mkdir new; touch new/unfinished new/ca.key
    isxctl cert rotate-ca --out new --yes
    isxctl cert rotate-ca --out new --yes
    fails 4 'has started' isxctl cert rotate-ca --out other --yes
    await 'finding CA_ROTATION_UNFINISHED'
    ISX_CONFIG=shop.toml isxctl cert renew --if-due
    ISX_CONFIG=late.toml write
    for flag in --dry-run --yes; do fails 5 'lose access: late' isxctl cert rotate-ca --finish $flag; done
    progress
    isxctl cert rotate-ca --finish --lock-out --yes
    ISX_CONFIG=late.toml fails 6 certificate isxctl campaign get c-1
    for node in n1 n2 n3; do progress; restart $node; await serving; done
    progress

    kill -INT $bench; wait $bench || [ $? = 130 ]
    cat bench.json
    tr -d ' \n' < bench.json | grep -E '"wrongDocuments":0,"errors":\{("[a-zA-Z]+":0,?)+\}.*"verify":\{"keys":[1-9][0-9]*,"lost":0\}'
    fails 5 'holds a CA already' isxctl cert rotate-ca --out new --yes
    isxctl dev add
    healthy
}

# `https HOST CA` requests a probe from n1 under that name.
https() { curl --fail --silent --cacert "$2" --connect-to "::$(setting n1 http.listen)" "https://$1/livez"; }

own_gateway_certificate() {
    cp first.pem dev/n1/own.pem; cp second.key dev/n1/own.key
    configure n1 http certificate own.pem
    fails 78 http.key isxd check-config --config dev/n1/isxd.toml
    configure n1 http key own.key
    fails 78 http.key isxd check-config --config dev/n1/isxd.toml
    cp first.key dev/n1/own.key; restart n1
    await 'https api.example.org first.pem'
    https isx.internal dev/ca.pem

    cp second.pem dev/n1/own.pem
    await 'finding CERTIFICATE_FILES'
    https api.example.org first.pem
    cp second.key dev/n1/own.key
    await 'https api.example.org second.pem'
    healthy
}

advertised_host() {
    local address=127.0.0.9:${spare[0]##*:}
    sed -i '/own\.\(pem\|key\)/d' dev/n1/isxd.toml
    configure n1 node listen "$address"; configure n1 node advertise "$address"; restart n1
    await 'https 127.0.0.9 dev/ca.pem'
    fails 60 '' https 127.0.0.8 dev/ca.pem
    healthy
}
