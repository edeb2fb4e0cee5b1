//! `isxctl standby abort`: lets a retired cluster serve again.
use clap::Args;
use serde_json::json;

use isx_state::backup::retirement;

use super::feed::{look_up, patiently};
use crate::backup::{Link, Origin};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;

#[derive(Debug, Clone, Args)]
pub struct AbortArgs {
    /// Id of the standby that was to take this cluster's place, as `isxctl health` names it
    #[arg(value_name = "SUCCESSOR")]
    successor: String,
    #[command(flatten)]
    origin: Origin,
}

pub(super) async fn run(env: &Environment, args: &AbortArgs) -> Ended {
    let (link, own) = Link::connect(env).await?;
    // Only an admin may ask this, so nobody else gets as far as changing the destination.
    look_up(&link).await?;
    let (repository, successor) = (args.origin.open(env).await?, &args.successor);
    let cluster = link.client.cluster().to_string();
    let recorded = [own.catalog.successor, repository.successor(&cluster).await?];
    if recorded == [None, None] {
        let text = "this cluster is not retired; use the context of the promotion's source; nothing was changed";
        return Err(CtlError::new(exit::REFUSED, text));
    }
    for other in &recorded {
        retirement::check_successor(other.as_ref(), successor)?;
    }
    env.type_name(
        &format!("let this cluster serve again; cluster {successor} must never serve, and its writes are given up"),
        successor,
    )?;
    if !env.global.dry_run {
        env.changes_here();
        // Otherwise the collector would retire the cluster again.
        repository.remove_successor(&cluster, successor).await?;
        patiently(&link, async || retirement::reinstate(&link, successor).await).await?;
    }
    link.client.close().await;
    let text = match env.global.dry_run {
        true => format!("the promotion of cluster {successor} can be aborted\n"),
        false => format!("aborted   the promotion of cluster {successor}; this cluster is serving\n"),
    };
    env.print_either(
        &json!({"schema": "isx.standby.abort/1", "successor": successor, "aborted": !env.global.dry_run}),
        &text,
    )
}
