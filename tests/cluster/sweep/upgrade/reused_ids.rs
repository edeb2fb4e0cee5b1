//! A cluster in which release 0.2.0 gave a new shard the id of another one.
use crate::support::{Release, Sandbox};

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
