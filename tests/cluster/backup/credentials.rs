//! Certificates, tokens and revocations after a restore, and the keys of destinations and salvages.
use super::on;
use crate::support::Sandbox;

#[test]
#[ignore = "slow"]
fn a_new_cluster_with_the_old_ca_admits_exactly_the_old_callers() {
    let script = r#"
        new_cluster a 1
        for user in shop thief gone; do isxctl user create $user --role writer; isxctl cert issue $user --out $user; done
        isxctl token create --http --user shop --out kept; isxctl token create --http --user thief --out ended
        isxctl campaign put c-1 --data {}
        first=$(isxctl backup create --to b -o name)
        isxctl cert revoke thief/thief.pem --yes; isxctl user remove gone --confirm gone
        isxctl token revoke "$(isxctl token list | awk '/thief/ { print $1 }')"
        for user in late twin; do isxctl user create $user --role writer --scope profile; isxctl cert issue $user --out $user; done
        isxctl backup create --to b
        isxctl dev down
        [ -z "$(grep -rl PRIVATE b)" ]

        new_cluster other 1
        says 'another CA' isxctl restore plan --from b
        isxctl dev down
        use new; isxctl dev up --nodes 1 --ca dev/a; await serving
        isxctl user create twin --role writer
        says 'certificates remain valid' isxctl restore run --from b --backup $first --yes
        address=$(isxctl dev status -o plain --columns ADDRESS)
        as() { local user=$1; shift; ISX_CONFIG=$user.toml isxctl "$@"; }
        add() { as $1 context add new --endpoint $address --ca $1/ca.pem --certificate $1/$1.pem --key $1/$1.key; }
        add shop; as shop campaign put c-1 --data {}
        fails 6 revoked add thief
        fails 6 removed add gone
        for user in late twin; do add $user; fails 6 scope as $user campaign get c-1; done
        isxctl token list > tokens; grep shop tokens; [ -z "$(grep thief tokens)" ]
        isxctl audit | grep -c RevokeCertificate | grep -x 2"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "slow"]
fn a_new_key_opens_all_backups_and_salvages_are_encrypted() {
    let script = r#"
        new_cluster a 1
        for key in old new; do openssl rand -hex 32 > $key.key; done
        isxctl campaign put secret-name --data {}
        first=$(isxctl backup create --to b --key-file old.key -o name)
        isxctl backup create --to plain
        fails 5 'not encrypted' isxctl backup rekey --from plain --new-key-file new.key --yes
        fails 5 'already' isxctl backup rekey --from b --key-file old.key --new-key-file old.key --yes
        rekey="isxctl backup rekey --from b --key-file old.key --new-key-file new.key"
        $rekey --dry-run; isxctl backup verify --from b --key-file old.key
        $rekey --yes; says 'new key already' $rekey --yes
        fails 6 'wrong key' isxctl backup list --from b --key-file old.key
        isxctl backup create --to b --key-file new.key
        isxctl backup verify $first --from b --key-file new.key
        [ -z "$(grep -rlF -f old.key b)" ]
        isxctl backup prune --from b --key-file new.key --keep 1 --yes
        cp -r b copy; rm copy/repository.json
        fails 17 'no backup opens' isxctl backup list --from copy --key-file old.key

        isxctl dev down
        isxd inspect --salvage --config dev/a/n1/isxd.toml --key-file new.key --out n1.salvage
        [ -z "$(grep -l secret-name n1.salvage)" ]
        fails 6 'is encrypted' isxctl recover plan n1.salvage
        fails 17 'key is wrong' isxctl recover plan n1.salvage --key-file old.key
        new_cluster c 1
        isxctl recover run n1.salvage --from b --key-file new.key --yes
        isxctl campaign get secret-name"#;
    on(&Sandbox::empty(), "a", script);
}
