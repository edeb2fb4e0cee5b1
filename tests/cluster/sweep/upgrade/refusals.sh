# The steps of `refusals.rs`, in their order.
CLIENT_STEP='install a newer isxctl, and rebuild Rust programs'
NODE_STEP='stop all its nodes and start them with isxd'

# `is_told TEXT COMMAND...` expects a failure with this text, which may be wrapped.
is_told() { if "${@:2}" > told 2>&1; then return 1; fi; cat told; tr -s ' \n' ' ' < told | grep -qF "$1"; }

refuses_new_isxctl() {
    restart old n1 n2 n3; old await serving
    for command in status 'campaign get c-1' 'upgrade plan'; do is_told "$NODE_STEP" isxctl $command; done
}

# The log of the old node has the step, and the others serve without it.
refuses_old_peer() {
    restart stop n1 n2; restart new n1 n2
    await "grep -m1 '$NODE_STEP' c/n3/log"
    isxctl campaign put c-1 --data '{"name":"spring"}' --timeout 60s
    for command in health 'upgrade plan' 'dev up'; do is_told "$NODE_STEP" isxctl $command; done
    restart new n3; await serving
}

refuses_old_clients() {
    for command in status 'campaign get c-1'; do is_told "$CLIENT_STEP" old isxctl $command; done
    is_told "$CLIENT_STEP" old/examples/quickstart
}

refuses_old_host() {
    isxctl token create --name n4 --no-approval --out token --timeout 60s
    local from='--token-file -'
    # be0e491 takes the line as an argument, and reaches no node whose name is in it.
    if ! ./isxd-old join --help | grep -q token-file; then from=-; sed -i 's/n[0-9]@//g' token; fi
    is_told "$NODE_STEP" ./isxd-old join $from --name n4 --listen $SPARE --dir c/n4 < token
    is 'n1 n2 n3' isxctl node list -o name
}
