//! `isxctl backup create`: takes a cut, and copies it from the nodes to the destination.
use clap::Args;

use isx_protocol::backup::{DirectoryStep, MAX_AGE_MS, NodeStep};
use isx_protocol::error::{Class, Code, WireError};
use isx_protocol::request::Request;
use isx_protocol::units::{millis, parse_span};
use isx_state::backup::manifest::Manifest;
use isx_state::backup::{Cluster, cut, directory_step};

use super::view::{heading, summary, warn_if_misdated};
use crate::args::size_within;
use crate::backup::{Copier, Destination, Failure, Link, Lock, Purpose, Repository, Upload};
use crate::command::recover::in_place;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::render::table::Format;
use crate::render::text::size;

#[derive(Debug, Clone, Args)]
pub struct CreateArgs {
    #[command(flatten)]
    pub(super) destination: Destination,
    /// Most uncompressed data to read from the cluster per second
    #[arg(long, value_name = "SIZE", default_value = "32MiB", value_parser = size_within(1 << 10..=1 << 40))]
    rate: u64,
    /// Report BACKUP_OVERDUE at this age, or `off`; the cluster remembers it, and starts with 26h
    #[arg(long, value_name = "SPAN", value_parser = max_age)]
    max_age: Option<u64>,
    /// Back up what is left without these nodes, although some shards have no majority (comma-separated)
    #[arg(long, value_name = "NODES", value_delimiter = ',', conflicts_with = "max_age")]
    pub(super) lost: Vec<String>,
}

pub(super) fn max_age(text: &str) -> Result<u64, String> {
    if text == "off" {
        Ok(0)
    } else {
        parse_span(text).map(millis)
    }
}

pub(super) async fn run(env: &Environment, args: &CreateArgs) -> Ended {
    let (link, own) = Link::connect(env).await?;
    // A caller without the right to back up must not leave an empty repository behind.
    link.ask(Request::BackupNode {
        cut: 0,
        step: NodeStep::Release,
    })
    .await?;
    let repository = args.destination.open(env, &link, &own.catalog).await?;
    let (manifest, written) = take(env, &link, &repository, args.rate).await?;
    let record = |max_age_ms| record(&link, &manifest, max_age_ms);
    let mut recorded = record(args.max_age).await;
    if recorded.as_ref().is_err_and(|error| error.code == Code::Forbidden) {
        // The packaged timer always passes the default.
        if args.max_age != Some(MAX_AGE_MS) {
            env.say_even_if_quiet("warning: --max-age is ignored, because only an admin can set it");
        }
        recorded = record(None).await;
    }
    link.client.close().await;
    if let Err(error) = &recorded {
        env.say_even_if_quiet(&format!(
            "warning: the backup is complete, but the cluster has not recorded it: {}",
            error.text
        ));
    }
    print(env, args, (&manifest, written), recorded.is_ok())
}

/// Writes one backup. Returns its manifest, and the number of bytes written.
pub(super) async fn take(
    env: &Environment,
    link: &Link,
    repository: &Repository,
    rate: u64,
) -> Result<(Manifest, u64), CtlError> {
    let cluster = link.client.cluster().to_string();
    Lock::during(repository, Purpose::Backup, async |lock| {
        env.changes_here();
        let upload = Upload::begin(repository).await?;
        let anchor = repository.begin_anchor(&cluster).await?;
        let mut manifest = copy_a_cut(env, link, &upload, rate).await?;
        (manifest.id, manifest.cluster) = (repository.next_id(manifest.cut_ms, fastrand::u32(..)).await?, cluster);
        if let Some(anchor) = anchor {
            repository.finish_anchor(&manifest.id, anchor).await?;
        }
        repository
            .add_erasures(&manifest.lineage(), link.erasures(0).await?)
            .await?;
        upload.finish(&manifest, lock).await?;
        warn_if_misdated(env, &manifest);
        Ok((manifest, upload.written_bytes.get()))
    })
    .await
}

pub(super) async fn record(link: &Link, manifest: &Manifest, max_age_ms: Option<u64>) -> Result<(), WireError> {
    let step = DirectoryStep::Record {
        backup: manifest.id.clone(),
        cut_ms: manifest.cut_ms,
        max_age_ms,
    };
    link.ask(directory_step(step)).await.map(drop)
}

/// Takes cuts until one is copied whole. A later one does not upload unchanged chunks again.
async fn copy_a_cut(env: &Environment, link: &Link, upload: &Upload<'_>, rate: u64) -> Result<Manifest, CtlError> {
    let may_pass = |error: &WireError| error.code == Code::StaleEpoch || error.class() == Class::Retry;
    let copied = Copier::attempts((env, link), rate, may_pass, async |copier| {
        let (mut manifest, views) = cut::take(link, copier.cut.0, copier.cut.1).await?;
        copier
            .copy((&mut manifest.shards, &views), Some(upload), |_, _| Ok(()))
            .await?;
        Ok(manifest)
    });
    copied.await.map_err(|failure| match failure {
        Failure::Other(error) => error,
        Failure::Cluster(error) => {
            let text = format!("no backup was made: {}", error.text);
            CtlError::new(crate::exit::of(error.code), text).next("isxctl health")
        }
    })
}

/// The cluster does not record this backup, because it lacks writes.
pub(super) async fn save_what_is_left(env: &Environment, args: &CreateArgs) -> Ended {
    let (manifest, written, gaps) = in_place::save(
        env,
        &args.lost,
        (&args.destination.to, &args.destination.access),
        args.rate,
    )
    .await?;
    print(env, args, (&manifest, written), false)?;
    Ok(if gaps { crate::exit::PARTLY } else { crate::exit::OK })
}

fn print(env: &Environment, args: &CreateArgs, (manifest, written): (&Manifest, u64), is_recorded: bool) -> Ended {
    if env.format() == Format::Name {
        return env.print_name(&manifest.id);
    }
    let mut document = summary("isx.backup.create/1", manifest);
    (document["writtenBytes"], document["recorded"]) = (written.into(), is_recorded.into());
    let text = format!(
        "{}written   {} to {}\nmessages  paused for at most {} ms\n",
        heading(manifest),
        size(written),
        args.destination.to,
        manifest.paused_ms
    );
    env.print_either(&document, &text)
}
