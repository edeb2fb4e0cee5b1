//! Backups that never worked or have stopped working are findings, and a viewer can take them.
use super::on;
use crate::support::Sandbox;

#[test]
#[ignore = "slow"]
fn missing_and_failing_backups_are_reported() {
    let script = r#"
        new_cluster a 1; fill 10
        says '^isx_backup_age_seconds' isxctl metrics n1 --text
        isxctl backup set --max-age 1ms; await 'isxctl health | grep "has had no backup"'
        isxctl backup set --max-age 26h; await '! finding BACKUP_'
        touch file; if isxctl backup create --to file/below; then false; fi
        finding BACKUP_FAILED

        isxctl user create copier --role viewer; isxctl cert issue copier --out copier
        isxctl user create narrow --role viewer --scope campaign; isxctl cert issue narrow --out narrow
        endpoint=$(isxctl node list -o plain --columns ADDRESS)
        as() { ISX_CONFIG=$1.toml isxctl "${@:2}"; }
        for user in copier narrow; do
            as $user context add $user --endpoint $endpoint --ca $user/ca.pem --certificate $user/$user.pem --key $user/$user.key
        done
        fails 6 limited as narrow backup create --to good
        fails 6 Admin as copier backup set --max-age off
        first=$(as copier backup create --to good -o name); await '! finding BACKUP_'
        says 'max-age is ignored' as copier backup create --to good --max-age off

        cp -r good elsewhere; truncate -s 9 elsewhere/backups/$first good/backups/$first
        fails 17 damaged isxctl backup prune --from elsewhere --keep 1 --yes
        if finding BACKUP_FAILED; then false; fi
        fails 17 damaged as copier backup prune --from ./good/ --keep 1 --yes
        fails 11 'backup prune. failed' isxctl health --exit-code
        isxctl backup prune --from good --backup $first --yes
        as copier backup prune --from good --keep 1 --yes; await '! finding BACKUP_'
        rm -r good/chunks/*
        fails 17 missing as copier backup verify --from good
        finding BACKUP_FAILED
        isxctl dev time --ahead 30d; await 'isxctl backup create --to later 2>&1 | grep warning'
        finding BACKUP_FAILED; isxctl backup forget good; await '! finding BACKUP_FAILED'
        isxctl dev time; await 'isxctl health | grep "in the future"'"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "slow"]
fn a_restore_checks_everything_before_it_replaces_anything() {
    let script = r#"
        new_cluster a 1; fill 400; isxctl backup create --to good
        cp -r good bad; printf XXXX | dd of=$(ls -S bad/chunks/*/* | sed -n 1p) bs=1 seek=100 conv=notrunc
        new_cluster new 1
        isxctl service create job --replicas 1 --schema - <<< $'service = "job"\nhandler.run.create = true'
        for verb in plan 'run --yes'; do fails 17 'is altered' isxctl restore $verb --from bad; done
        isxctl schema show job
        await 'isxctl entity job call k run --no-wait'
        for verb in plan 'run --yes'; do fails 5 'job/k are still waiting' isxctl restore $verb --from good; done
        says '1 message in their inboxes' isxctl service drop job --with-data --dry-run"#;
    on(&Sandbox::empty(), "a", script);
}
