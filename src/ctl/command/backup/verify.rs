//! `isxctl backup verify`: checks every chunk, every record, and both ends of every pair.
use futures_util::StreamExt;

use isx_state::backup::audit::Audit;

use super::view::{heading, summary};
use crate::backup::{Repository, invalid};
use crate::environment::{Ended, Environment};
use crate::exit;
use crate::render::text::counted;

const PROBLEMS_SHOWN: usize = 20;

pub(super) async fn run(env: &Environment, repository: &Repository, id: Option<&str>) -> Ended {
    let manifest = repository.choose(id, |_| true).await?;
    let chunks = manifest.chunks().count();
    let bar = env.progress(Some(chunks as u64), "{bar:30} {pos} of {len} chunks, {eta} left");
    let (mut audit, mut problems) = (Audit::default(), Vec::new());
    for shard in &manifest.shards {
        let (mut stream, mut entities, known) = (repository.records(shard), 0, problems.len());
        while let Some(records) = stream.next().await {
            bar.inc(1);
            match records {
                Err(error) if error.exit == exit::INVALID => {
                    problems.push(format!("{}: {}", shard.range, error.message))
                }
                records => {
                    for record in records? {
                        entities += u64::from(record.live().is_some());
                        audit.add(shard.range.service(), &record);
                    }
                }
            }
        }
        if problems.len() == known && entities != shard.entities {
            problems.push(format!(
                "{} has {entities} entities instead of {}",
                shard.range, shard.entities
            ));
        }
    }
    bar.finish_and_clear();
    let checked = match problems.len() {
        0 => audit.check(),
        count => Err(format!(
            "{}\n{}",
            counted(count, "problem"),
            problems[..count.min(PROBLEMS_SHOWN)].join("\n")
        )),
    };
    let (pairs, messages) = checked.map_err(|why| invalid(format!("backup {} is damaged: {why}", manifest.id)))?;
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
