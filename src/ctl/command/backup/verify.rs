//! `isxctl backup verify`.
use super::view::{heading, summary, warn_if_misdated};
use crate::backup::Repository;
use crate::environment::{Ended, Environment};
use crate::render::text::counted;

pub(super) async fn run(env: &Environment, repository: &Repository, id: Option<&str>) -> Ended {
    let manifest = repository.choose(id, |_| true).await?;
    warn_if_misdated(env, &manifest);
    let chunks = manifest.chunks().count();
    let bar = env.progress(Some(chunks as u64), "{bar:30} {pos} of {len} chunks, {eta} left");
    let verified = repository.verify(&manifest, || bar.inc(1)).await;
    bar.finish_and_clear();
    let (pairs, messages) = verified?;
    let mut document = summary("isx.backup.verify/1", &manifest);
    (document["chunks"], document["pairs"], document["messages"]) = (chunks.into(), pairs.into(), messages.into());
    let counts = [
        (chunks, "chunk"),
        (pairs as usize, "open pair"),
        (messages as usize, "pending message"),
    ]
    .map(|(count, word)| counted(count, word));
    env.print_either(
        &document,
        &format!("{}verified  {}\n", heading(&manifest), counts.join(", ")),
    )
}
