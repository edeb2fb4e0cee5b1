//! `isxctl backup verify`.
use super::view::{heading, summary, warn_if_misdated};
use crate::backup::Repository;
use crate::command::restore::source::materialize;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::render::text::{counted, timestamp};

pub(super) async fn run(env: &Environment, repository: &Repository, id: Option<&str>) -> Ended {
    let manifest = repository.choose(id, |_| true).await?;
    warn_if_misdated(env, &manifest);
    let chunks = manifest.chunks().count();
    let bar = env.progress(Some(chunks as u64), "{bar:30} {pos} of {len} chunks, {eta} left");
    let verified = repository.verify(&manifest, || bar.inc(1)).await;
    bar.finish_and_clear();
    let (pairs, messages) = verified?;
    let continuous = match id {
        Some(_) => None,
        None => verify_rounds(env, repository).await?,
    };
    let mut document = summary("isx.backup.verify/1", &manifest);
    (document["chunks"], document["pairs"], document["messages"]) = (chunks.into(), pairs.into(), messages.into());
    let counts = [
        (chunks, "chunk"),
        (pairs as usize, "open pair"),
        (messages as usize, "pending message"),
    ]
    .map(|(count, word)| counted(count, word));
    let mut text = format!("{}verified  {}\n", heading(&manifest), counts.join(", "));
    if let Some(time_ms) = continuous {
        document["continuousUntil"] = timestamp(time_ms).into();
        text += &format!("verified  the continuous backup up to {}\n", timestamp(time_ms));
    }
    env.print_either(&document, &text)
}

/// Checks the latest cut of any continuous backup, and returns its time.
async fn verify_rounds(env: &Environment, repository: &Repository) -> Result<Option<u64>, CtlError> {
    let Some((point, _)) = repository.find_point(None, |_| true).await? else {
        return Ok(None);
    };
    let manifest = materialize(env, repository, &point, &[]).await?;
    repository.verify(&manifest, || ()).await?;
    Ok(Some(manifest.cut_ms))
}
