# A prediction ends as the real run does.

# `agree CODE COMMAND...`
agree() { fails "$1" '' isxctl "${@:2}" --dry-run; fails "$1" '' isxctl "${@:2}" --yes; }

refusals() {
    agree 5 node leave n3 --confirm n3
    agree 5 rule set wide --service campaign --copies 5
    agree 17 user create root --role admin --scope campaign
    drainable n1
    agree 0 node drain n1
    agree 0 node undrain n1
}

drop_with_open_messages() {
    for name in empty sender; do isxctl service create $name --timeout 60s; done
    isxctl entity sender put a --data '{}'
    isxctl shard freeze s-4 --for 1h
    isxctl entity sender commit a --yes --data '{"delete":true,"send":[{"to":"profile/p-1","action":"merge","data":{}}]}'
    agree 5 service drop sender --confirm sender
    agree 0 service drop empty --confirm empty
    isxctl shard thaw s-4
}

removal_of_signer() {
    isxctl dev add --zone b
    isxctl dev kill n2; await 'finding NODE_DOWN'
    says 'only n1 can sign' isxctl node replace n2 --with n4 --plan-out replace.plan
    isxctl simulate --plan replace.plan
    says 'only n1 can sign' isxctl node replace n2 --with n4 --confirm n2
    await 'finding SIGNERS_FEW'
}
