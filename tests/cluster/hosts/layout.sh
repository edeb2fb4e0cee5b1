# Installing and checking a node without root. tests/deploy covers the package and systemd.

install_founder() {
    export ISX_CONFIG=$HOME/one.toml
    isxctl cluster init --name one --nodes "n1=${spare[0]}" --out one
    mkdir -p volume/lost+found
    isxd install one/n1 --dir volume
    fails 78 'installed there already' isxd install one/n1 --dir volume
    fails 78 'first-start marker' isxd install one/n1 --dir another
    rm -r one/n1
    isxd check-config --config volume/isxd.toml
    timeout 4m isxd run --config volume/isxd.toml > volume.log 2>&1 &
    await serving; write
    isxd check-config --config volume/isxd.toml
    kill $!; wait $!
}

# `check-config` ends as a start does.
check_config() {
    refused() { for command in check-config run; do fails "$1" "$2" timeout 1m isxd $command --config volume/isxd.toml; done; }
    ISX_NODE_LISTEN=$(setting n1 node.listen) refused 75 'in use'
    ISX_HTTP_LISTEN=$(setting n1 http.listen) refused 75 'in use'
    ISX_TLS_CA_KEY=$HOME/dev/ca.key refused 78 key
    ISX_TLS_KEY=$HOME/dev/n1/node.key refused 78 key
    rm volume/data/state.redb
    refused 78 state.redb
}

file_system() {
    isxctl doctor -o plain > doctor.txt || true
    grep "file-system.*$(findmnt --noheadings --output FSTYPE --target . | tail -1)" doctor.txt
}
