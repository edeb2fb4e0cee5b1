//! `isxctl backup create`: takes a cut, and copies it from the nodes to the destination.
use std::cell::Cell;
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use isx_client::ClientError;
use isx_protocol::backup::{BackupResponse, DirectoryStep, MAX_AGE_MS, NodeStep, ShardState};
use isx_protocol::error::{Class, Code, WireError};
use isx_protocol::request::Request;
use isx_protocol::units::{millis, parse_span};
use isx_state::backup::manifest::{Manifest, Shard};
use isx_state::backup::{Cluster, answer, cut, directory_step, interrupted};

use super::view::{heading, summary, warn_if_misdated};
use crate::args::size_within;
use crate::backup::{Access, Chunker, Link, Lock, PARALLEL, Purpose, Repository, Upload};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::link::unexpected;
use crate::render::table::Format;
use crate::render::text::size;
use crate::screen::Progress;

const ATTEMPTS_MAX: u32 = 12;
const RENEW_EVERY: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Args)]
pub struct CreateArgs {
    /// Destination: a directory on this machine, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "DEST")]
    pub(super) to: String,
    #[command(flatten)]
    access: Access,
    /// Most uncompressed data to read from the cluster per second
    #[arg(long, value_name = "SIZE", default_value = "32MiB", value_parser = size_within(1 << 10..=1 << 40))]
    rate: u64,
    /// Report BACKUP_OVERDUE at this age, or `off`; the cluster remembers it, and starts with 26h
    #[arg(long, value_name = "SPAN", value_parser = max_age)]
    max_age: Option<u64>,
}

pub(super) fn max_age(text: &str) -> Result<u64, String> {
    if text == "off" {
        Ok(0)
    } else {
        parse_span(text).map(millis)
    }
}

enum Failure {
    Cluster(WireError),
    Destination(CtlError),
}

struct Copier<'a> {
    link: &'a Link,
    upload: &'a Upload<'a>,
    cut: u64,
    rate: u64,
    next_read: Cell<Instant>,
    bar: Progress,
}

pub(super) async fn run(env: &Environment, args: &CreateArgs) -> Ended {
    let (link, _) = Link::connect(env).await?;
    // A caller without the right to back up must not leave an empty repository behind.
    link.ask(Request::BackupNode {
        cut: 0,
        step: NodeStep::Release,
    })
    .await?;
    let repository = Repository::open(&args.to, &args.access, true, env.notifier()).await?;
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
    if env.format() == Format::Name {
        return env.print_name(&manifest.id);
    }
    let mut document = summary("isx.backup.create/1", &manifest);
    (document["writtenBytes"], document["recorded"]) = (written.into(), recorded.is_ok().into());
    let text = format!(
        "{}written   {} to {}\nmessages  paused for at most {} ms\n",
        heading(&manifest),
        size(written),
        args.to,
        manifest.paused_ms
    );
    env.print_either(&document, &text)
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
    let mut attempt = 1;
    loop {
        let bar = env.progress(
            Some(1),
            "{bar:30} {pos} of about {len} entities and index entries, {eta} left",
        );
        let copier = Copier {
            link,
            upload,
            cut: fastrand::u64(1..),
            rate,
            next_read: Cell::new(Instant::now()),
            bar,
        };
        let renewing = async {
            loop {
                sleep(RENEW_EVERY).await;
                copier.tell_nodes(NodeStep::Renew).await;
            }
        };
        let copied = tokio::select! { copied = copier.copy(attempt) => copied, never = renewing => never };
        copier.bar.finish_and_clear();
        copier.tell_nodes(NodeStep::Release).await;
        let error = match copied {
            Ok(manifest) => return Ok(manifest),
            Err(Failure::Destination(error)) => return Err(error),
            Err(Failure::Cluster(error)) => error,
        };
        let may_pass = error.code == Code::StaleEpoch || error.class() == Class::Retry;
        if !may_pass || attempt == ATTEMPTS_MAX || link.is_exhausted.get() {
            let text = format!("no backup was made: {}", error.text);
            return Err(CtlError::new(crate::exit::of(error.code), text).next("isxctl health"));
        }
        env.say(&format!("taking another cut: {}", error.text));
        sleep(Duration::from_millis(fastrand::u64(50..250)) * attempt).await;
        attempt += 1;
    }
}

impl Copier<'_> {
    async fn copy(&self, attempt: u32) -> Result<Manifest, Failure> {
        let (mut manifest, views) = cut::take(self.link, self.cut, attempt)
            .await
            .map_err(Failure::Cluster)?;
        self.bar.set_length(views.iter().map(|view| view.entities).sum());
        let shards = stream::iter(manifest.shards.iter_mut().zip(&views)).map(Ok);
        shards
            .try_for_each_concurrent(PARALLEL, |(shard, view)| self.copy_shard(shard, view))
            .await?;
        Ok(manifest)
    }

    async fn copy_shard(&self, shard: &mut Shard, view: &ShardState) -> Result<(), Failure> {
        let mut chunker = Chunker::new(self.upload);
        for page in 0.. {
            let BackupResponse::Page {
                records,
                entities,
                is_last,
            } = self.read(view, page).await.map_err(Failure::Cluster)?
            else {
                return Err(Failure::Destination(unexpected()));
            };
            let earliest = self.next_read.get().max(Instant::now() - Duration::from_millis(20));
            let next_read = earliest + Duration::from_secs_f64(records.len() as f64 / self.rate as f64);
            self.next_read.set(next_read);
            chunker.add(&records).await.map_err(Failure::Destination)?;
            shard.entities += entities;
            self.bar.inc(entities);
            sleep_until(next_read).await;
            if is_last {
                break;
            }
        }
        shard.chunks = chunker.finish().await.map_err(Failure::Destination)?;
        Ok(())
    }

    async fn read(&self, view: &ShardState, page: u32) -> Result<BackupResponse, WireError> {
        let request = Request::BackupNode {
            cut: self.cut,
            step: NodeStep::Read { shard: view.id, page },
        };
        let deadline = Instant::now() + self.link.client.timeout() * 3 / 2;
        loop {
            match self.link.client.ask(view.node, request.clone()).await {
                Ok(response) => return answer(Ok(response)),
                Err(ClientError::Refused(error)) if error.class() != Class::Retry => {
                    return Err(WireError::new(error.code, format!("{}: {}", view.node, error.text)));
                }
                Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(100)).await,
                Err(ClientError::Undecided { last, .. }) => return Err(interrupted(last)),
                Err(error) => return Err(interrupted(error.to_string())),
            }
        }
    }

    /// A node that does not hear this drops the cut by itself.
    async fn tell_nodes(&self, step: NodeStep) {
        let client = &self.link.client;
        let members = client
            .cached_map()
            .nodes
            .into_iter()
            .filter(|node| node.membership.is_member());
        _ = timeout(
            Duration::from_secs(1),
            join_all(members.map(|node| client.ask(node.id, Request::BackupNode { cut: self.cut, step }))),
        )
        .await;
    }
}
