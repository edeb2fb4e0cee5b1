//! `isxctl backup rekey`: changes the key of a destination.
use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use crate::backup::{Lock, Origin, Purpose, read_secret};
use crate::environment::{Ended, Environment};
use crate::exit;

const REMAINING: [&str; 3] = [
    "keep a copy of the new key elsewhere: no other key opens the destination now",
    "restart `backup follow` and `standby follow` with the new key, and give it to the regular backups",
    "take a backup, and prune the earlier ones, which the old key can still decrypt",
];

#[derive(Debug, Clone, Args)]
pub struct RekeyArgs {
    #[command(flatten)]
    origin: Origin,
    /// File with the new key
    #[arg(long, value_name = "FILE")]
    new_key_file: PathBuf,
}

pub(super) async fn run(env: &Environment, args: &RekeyArgs) -> Ended {
    let (secret, name) = (read_secret(&args.new_key_file)?, &args.origin.from);
    let mut text = match args.origin.open(env).await {
        Ok(repository) => {
            let id = repository.check_new_key(&secret)?;
            env.consent_here(&format!("change the key of {name} to key {id}"))?;
            if env.changes_here() {
                Lock::during(&repository, Purpose::Prune, async |_| {
                    repository.change_key(secret).await
                })
                .await?;
            }
            let verb = if env.global.dry_run { "would have" } else { "has" };
            format!("{name} {verb} the key {id}\n")
        }
        Err(error) if error.exit == exit::NOT_ALLOWED => {
            let changed = args.origin.with_key_file(&args.new_key_file).open(env).await;
            changed.map_err(|_| error)?;
            format!("{name} has the new key already\n")
        }
        Err(error) => return Err(error),
    };
    if !env.global.dry_run {
        text.extend(REMAINING.map(|step| format!("to do     {step}\n")));
    }
    let document = json!({"schema": "isx.backup.rekey/1", "dryRun": env.global.dry_run, "remaining": REMAINING});
    env.print_either(&document, &text)
}
