# How many connections the gateway accepts, and how long it waits on one.

# `open_plain ADDRESS` adds a gateway without TLS, to which bash can connect.
open_plain() {
    ulimit -n "$(ulimit -Hn)"
    echo "plain = \"$1\"" >> dev/n1/isxd.toml
    restart
    isx campaign put a --data {}
    plain=/dev/tcp/${1/://}
}
token() { isx token create --http --role writer --out $1 > /dev/null; cat $1; }
# `ask DESCRIPTOR TOKEN` prints the status of a request whose answer has no body.
ask() {
    local status line
    printf 'HEAD /v1/campaign/a HTTP/1.1\r\nhost: a\r\nauthorization: Bearer %s\r\n\r\n' $2 >&$1
    read -r _ status _ <&$1
    while read -r line <&$1 && [ ${#line} -gt 1 ]; do :; done
    echo $status
}
connections() {
    open_plain $1
    local secret socket first
    for name in a b c d e; do token $name > /dev/null; done
    # The connections of isxctl count too, until the node has noticed their end.
    await 'curl -fsK dev/curl https://isx.internal/metrics | grep -E "^isx_clients(\{.*\})? 1$"'
    for name in a b c d; do
        secret=$(< $name)
        for _ in $(seq 1024); do exec {socket}<> $plain; ask $socket $secret; : ${first:=$socket}; done > statuses
        same "$(grep -cx 200 statuses)" 1024
        exec {socket}<> $plain
        same $(ask $socket $secret) 429
    done
    exec {socket}<> $plain
    same $(ask $socket $(< e)) 429
    same $(ask $first $(< a)) 200
}
# `closes SECONDS SOCKET TEXT` sends the text and then nothing. The node must close the connection after that time.
closes() {
    local socket began=$SECONDS
    exec {socket}<> $2
    printf "$3" >&$socket
    cat <&$socket || true
    ((SECONDS - began >= $1 - 1 && SECONDS - began < $1 + 15)) || { echo "closed after $((SECONDS - began)) s: $3"; return 1; }
}
silence() {
    echo 'idle_timeout_s = 50' >> dev/n1/isxd.toml
    open_plain $1
    local tls=$(sed -n '/^\[http\]/,$ s/^listen = "\(.*\):\(.*\)"/\1\/\2/p' dev/n1/isxd.toml) waiting=()
    local head="/v1/campaign/a HTTP/1.1\r\nhost: a\r\nauthorization: Bearer $(token a)\r\n"
    closes 30 /dev/tcp/$tls '' & waiting+=($!)
    closes 30 $plain "GET $head" & waiting+=($!)
    closes 50 $plain "GET $head\r\n" & waiting+=($!)
    closes 30 $plain "PUT ${head}content-type: application/json\r\ncontent-length: 9\r\n\r\n{" & waiting+=($!)
    for job in "${waiting[@]}"; do wait $job; done
}
