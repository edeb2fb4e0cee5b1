//! Reads the views of a cut from the nodes, at a limited rate, and takes another cut if that fails.
use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use isx_client::ClientError;
use isx_protocol::backup::{BackupResponse, NodeStep, ShardState};
use isx_protocol::error::{Class, WireError};
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::key::KeyRange;
use isx_protocol::request::Request;
use isx_state::backup::manifest::Shard;
use isx_state::backup::{answer, interrupted};

use super::{Chunker, Link, PARALLEL, Upload};
use crate::environment::Environment;
use crate::error::CtlError;
use crate::link::unexpected;
use crate::screen::Progress;

const ATTEMPTS_MAX: u32 = 12;
const RENEW_EVERY: Duration = Duration::from_secs(20);

pub(crate) enum Failure {
    /// Another cut may succeed.
    Cluster(WireError),
    Other(CtlError),
}

impl From<WireError> for Failure {
    fn from(error: WireError) -> Self {
        Self::Cluster(error)
    }
}

impl From<CtlError> for Failure {
    fn from(error: CtlError) -> Self {
        Self::Other(error)
    }
}

pub(crate) struct Copier<'a> {
    link: &'a Link,
    /// The name of the cut, and the number of the attempt.
    pub(crate) cut: (u64, u32),
    /// Unit: bytes per second.
    rate: u64,
    next_read: Cell<Instant>,
    pub(crate) bar: Progress,
}

impl<'a> Copier<'a> {
    /// Runs `work` with one cut after another, until it succeeds or fails with an error that is not `may_pass`.
    pub(crate) async fn attempts<T>(
        (env, link): (&Environment, &'a Link),
        rate: u64,
        may_pass: fn(&WireError) -> bool,
        mut work: impl AsyncFnMut(&Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut attempt = 1;
        loop {
            let copier = Self {
                link,
                cut: (fastrand::u64(1..), attempt),
                rate,
                next_read: Cell::new(Instant::now()),
                bar: env.progress(
                    Some(1),
                    "{bar:30} {pos} of about {len} entities and index entries, {eta} left",
                ),
            };
            let renewing = async {
                loop {
                    sleep(RENEW_EVERY).await;
                    copier.tell_nodes(NodeStep::Renew).await;
                }
            };
            let result = tokio::select! { result = work(&copier) => result, never = renewing => never };
            copier.bar.finish_and_clear();
            copier.tell_nodes(NodeStep::Release).await;
            match result {
                Err(Failure::Cluster(error))
                    if may_pass(&error) && attempt < ATTEMPTS_MAX && !link.is_exhausted.get() =>
                {
                    env.say(&format!("taking another cut: {}", error.text));
                }
                other => return other,
            }
            sleep(Duration::from_millis(fastrand::u64(50..250)) * attempt).await;
            attempt += 1;
        }
    }

    /// Shows the records of all shards to `see`. With an upload, it also stores them as the shards' chunks.
    pub(crate) async fn copy(
        &self,
        (shards, views): (&mut [Shard], &[ShardState]),
        upload: Option<&Upload<'_>>,
        see: impl Fn(&KeyRange, &[u8]) -> Result<(), CtlError>,
    ) -> Result<(), Failure> {
        self.bar.set_length(views.iter().map(|view| view.entities).sum());
        let copy = async |shard: &mut Shard, view: &ShardState| {
            let mut chunker = upload.map(Chunker::new);
            let take = async |lines: Bytes| {
                see(&view.range, &lines)?;
                match &mut chunker {
                    Some(chunker) => chunker.add(&lines).await,
                    None => Ok(()),
                }
            };
            shard.entities = self.read_view((view.node, view.id), take).await?;
            if let Some(chunker) = chunker {
                shard.chunks = chunker.finish().await?;
            }
            Ok(())
        };
        let shards = stream::iter(shards.iter_mut().zip(views)).map(Ok);
        shards
            .try_for_each_concurrent(PARALLEL, |(shard, view)| copy(shard, view))
            .await
    }

    /// Passes each page of records to `take`, and returns the number of entities.
    pub(crate) async fn read_view(
        &self,
        view: (NodeId, ShardId),
        mut take: impl AsyncFnMut(Bytes) -> Result<(), CtlError>,
    ) -> Result<u64, Failure> {
        let mut total = 0;
        for page in 0.. {
            let BackupResponse::Page {
                records,
                entities,
                is_last,
            } = self.read_page(view, page).await?
            else {
                return Err(unexpected().into());
            };
            let earliest = self.next_read.get().max(Instant::now() - Duration::from_millis(20));
            let next_read = earliest + Duration::from_secs_f64(records.len() as f64 / self.rate as f64);
            self.next_read.set(next_read);
            take(records).await?;
            total += entities;
            self.bar.inc(entities);
            sleep_until(next_read).await;
            if is_last {
                break;
            }
        }
        Ok(total)
    }

    async fn read_page(&self, (node, shard): (NodeId, ShardId), page: u32) -> Result<BackupResponse, WireError> {
        let request = Request::BackupNode {
            cut: self.cut.0,
            step: NodeStep::Read { shard, page },
        };
        let deadline = Instant::now() + self.link.client.timeout() * 3 / 2;
        loop {
            match self.link.client.ask(node, request.clone()).await {
                Ok(response) => return answer(Ok(response)),
                Err(ClientError::Refused(error)) if error.class() != Class::Retry => {
                    return Err(WireError::new(error.code, format!("{node}: {}", error.text)));
                }
                Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(100)).await,
                Err(ClientError::Undecided { last, .. }) => return Err(interrupted(last)),
                Err(error) => return Err(interrupted(error.to_string())),
            }
        }
    }

    /// A node that does not hear this drops the cut by itself.
    async fn tell_nodes(&self, step: NodeStep) {
        let (client, cut) = (&self.link.client, self.cut.0);
        let members = client
            .cached_map()
            .nodes
            .into_iter()
            .filter(|node| node.membership.is_member());
        _ = timeout(
            Duration::from_secs(1),
            join_all(members.map(|node| client.ask(node.id, Request::BackupNode { cut, step }))),
        )
        .await;
    }
}
