//! `isxctl backup forget`.
use serde_json::json;

use isx_protocol::backup::DirectoryStep;
use isx_state::backup::directory_step;

use crate::backup::{Link, name_hash};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::ask;

pub(super) async fn run(env: &Environment, name: &str) -> Ended {
    let ((link, own), destination) = (Link::connect(env).await?, name_hash(name));
    if !own.catalog.destinations.contains_key(&destination) {
        let text = format!("this cluster knows no destination {name}; nothing was changed");
        return Err(CtlError::new(exit::NOT_FOUND, text));
    }
    ask(
        &link.client,
        directory_step(DirectoryStep::ForgetDestination { destination }),
    )
    .await?;
    env.changes_here();
    link.client.close().await;
    let document = json!({"schema": "isx.backup.forget/1", "destination": name});
    env.print_either(&document, &format!("forgotten {name}; its backups are unchanged\n"))
}
