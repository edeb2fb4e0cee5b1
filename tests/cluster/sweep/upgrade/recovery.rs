//! Restores and recoveries of what release 0.2.0 stored wrongly or left out.
use super::PREVIOUS;
use crate::backup::on;
use crate::support::{Release, Sandbox};

/// That release could give a new shard the id of another one.
#[test]
#[ignore = "sweep"]
fn a_recovery_brings_back_the_keys_that_a_split_orphaned() {
    let (release, home) = (Release::named("6edffc8"), Sandbox::empty());
    home.sh(&release.script(
        r#"isxctl dev up --nodes 1 --presplit 520 || [ $? = 7 ]; await serving
        isxctl campaign put zzzzz --data '{"v":"orphan"}'; isxctl campaign put a --data '{}'
        isxctl backup create --to backups --timeout 60s
        isxctl campaign put zzzzz --data '{"v":"newer"}'
        isxctl shard split s-520 --at zzzz --yes --no-wait --timeout 60s
        await '! isxctl campaign get zzzzz --timeout 2s'; isxctl dev down"#,
    ));
    home.sh(
        r#"isxctl dev up || [ $? = 7 ]; await 'finding KEYS_WITHOUT_SHARD'; isxctl dev down
        isxd inspect --salvage --config dev/n1/isxd.toml --out n1.salvage
        isxctl dev up --nodes 1 --fresh --yes
        isxctl recover run n1.salvage --from backups --yes --timeout 60s
        says newer isxctl campaign get zzzzz; isxctl campaign get a"#,
    );
}

#[test]
#[ignore = "sweep"]
fn a_later_backup_by_the_isxctl_of_6edffc8_hides_no_credentials() {
    let old_isxctl = Release::named("6edffc8").path("isxctl");
    let previous = Release::named(PREVIOUS).path("");
    let script = format!(
        r#"trap 'isxctl dev down' EXIT; current=$PATH PATH={previous:?}:$PATH; new_cluster source 1
           isxctl user create shop --role writer --scope campaign/shop-; isxctl token create --http --user shop --out shop
           isxctl user create gone --role writer; isxctl token create --http --user gone --out gone
           isxctl backup create --to full; isxctl backup follow --to rounds --once
           isxctl user remove gone --confirm gone
           for destination in full rounds; do {old_isxctl:?} backup create --to $destination; done
           isxctl backup follow --to rounds --once; isxctl dev down; PATH=$current
           for destination in full rounds; do
               new_cluster from-$destination 1; isxctl restore run --from $destination --yes
               isxctl token list > tokens; grep 'for shop' tokens; fails 1 '' grep 'for gone' tokens
               isxctl user list | grep campaign/shop-; isxctl dev down
           done"#
    );
    on(&Sandbox::empty(), "source", &script);
}
