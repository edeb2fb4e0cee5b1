//! Random histories of a destination: backups, prunes, kills, wrong clocks, damaged files and incomplete listings.
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMultipartOptions,
    PutOptions, PutPayload, PutResult,
};

use super::*;
use crate::backup::prune::{Plan, Retention};
use isx_protocol::id::RequestId;
use isx_protocol::key::{KeyOrder, KeyRange, Position};
use isx_protocol::shard_map::{ServiceInfo, ShardSizes};
use isx_state::backup::json;
use isx_state::backup::manifest::Shard;
use isx_state::backup::record::{Data, Record};

const DAY_MS: u64 = 86_400_000;

#[derive(Debug, Default)]
struct Faults {
    /// The command is killed after this many changes of backups and chunks.
    changes_left: Option<u32>,
    /// Decides which objects each listing leaves out.
    omissions: Option<fastrand::Rng>,
}

#[derive(Debug, Clone, Default)]
struct FaultyStore(Arc<InMemory>, Arc<Mutex<Faults>>);

impl FaultyStore {
    /// A killed command's lock is removed, because it would name this living process.
    fn change(&self, path: &Path) -> object_store::Result<()> {
        match &mut self.1.lock().unwrap().changes_left {
            Some(_) if path.as_ref().starts_with("locks") => {}
            Some(0) => {
                return Err(object_store::Error::Generic {
                    store: "test",
                    source: "killed".into(),
                });
            }
            Some(left) => *left -= 1,
            None => {}
        }
        Ok(())
    }
}

impl std::fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("faulty")
    }
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> object_store::Result<PutResult> {
        self.change(path)?;
        self.0.put_opts(path, payload, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> object_store::Result<GetResult> {
        self.0.get_opts(path, options).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, object_store::Result<Path>>,
    ) -> BoxStream<'static, object_store::Result<Path>> {
        let this = self.clone();
        let allowed = paths.map(move |path| path.and_then(|path| this.change(&path).map(|()| path)));
        self.0.delete_stream(allowed.boxed())
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
        let faults = self.1.clone();
        let is_listed = move |object: &ObjectMeta| {
            let omissions = &mut faults.lock().unwrap().omissions;
            std::future::ready(
                object.location.as_ref().starts_with("locks") || omissions.as_mut().is_none_or(|rng| rng.u32(..3) == 0),
            )
        };
        self.0.list(prefix).try_filter(is_listed).boxed()
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> object_store::Result<Box<dyn MultipartUpload>> {
        unreachable!()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> object_store::Result<ListResult> {
        self.0.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> object_store::Result<()> {
        unreachable!()
    }
}

async fn in_memory() -> (Repository, FaultyStore) {
    let (mut repository, store) = (
        open(&TempDir::new().unwrap(), None).await.unwrap(),
        FaultyStore::default(),
    );
    (repository.store, repository.dir) = (Box::new(store.clone()), None);
    (repository, store)
}

/// Takes a backup with one chunk for each number.
async fn create(repository: &Repository, cluster: &str, cut_ms: u64, contents: &[u64]) -> Result<String, CtlError> {
    Lock::during(repository, Purpose::Backup, async |lock| {
        let (upload, mut chunks) = (Upload::begin(repository).await?, Vec::new());
        for &bucket in contents {
            let (id, document) = (RequestId(1), "{}".into());
            let data = Data::RequestDocument { bucket, id, document };
            chunks.push(
                upload
                    .add_chunk(&json::line(&Record { key: "k".into(), data }), 1)
                    .await?,
            );
        }
        let range = KeyRange {
            start: Position::new("s", ""),
            end: Position::end_of("s"),
        };
        let mut manifest = Manifest {
            format: 1,
            id: repository.next_id(cut_ms, cut_ms as u32).await?,
            cluster: cluster.to_owned(),
            cut_ms,
            shards: vec![Shard {
                range,
                chunks,
                ..Shard::default()
            }],
            ..Manifest::default()
        };
        manifest.catalog.services.push(ServiceInfo {
            name: "s".into(),
            number: 0,
            dropping: None,
            kept_because: String::new(),
            replicas: 3,
            presplit: 1,
            sizes: ShardSizes::usual(KeyOrder::default()),
        });
        upload.finish(&manifest, lock).await.map(|()| manifest.id)
    })
    .await
}

async fn prune(repository: &Repository, retention: &Retention) -> Result<Plan, CtlError> {
    Plan::new(repository, retention)
        .await?
        .carry_out(repository, retention, || ())
        .await
}

async fn restorable(repository: &Repository) -> Vec<String> {
    let mut sound = Vec::new();
    for id in repository.ids().await.unwrap() {
        if async { repository.verify(&repository.manifest(&id).await?, || ()).await }
            .await
            .is_ok()
        {
            sound.push(id);
        }
    }
    sound
}

#[tokio::test]
async fn a_prune_never_deletes_the_last_restorable_backup() {
    let (mut deleted, mut refused) = (0, 0);
    for seed in 0..150 {
        let ((repository, store), mut rng) = (in_memory().await, fastrand::Rng::with_seed(seed));
        for step in 0..30 {
            let (before, ids) = (restorable(&repository).await, repository.ids().await.unwrap());
            let mut clock = || (20_000 + step + [0, 0, 0, 300, 600][rng.usize(..5)]) * DAY_MS;
            let (cut_ms, now_ms) = (clock(), clock());
            let is_listed_whole = rng.u32(..4) > 0;
            let faults = Faults {
                changes_left: (rng.u32(..4) == 0).then(|| rng.u32(..4)),
                omissions: (!is_listed_whole).then(|| rng.fork()),
            };
            let action = rng.u32(..10);
            if action < 2 {
                let objects: Vec<ObjectMeta> = store.0.list(None).try_collect().await.unwrap();
                match rng.choice(objects).map(|object| object.location.to_string()) {
                    Some(path) if action == 0 => repository.delete(&path).await.unwrap(),
                    Some(path) => repository.put(&path, b"damaged".to_vec()).await.unwrap(),
                    None => {}
                }
                continue;
            }
            *store.1.lock().unwrap() = faults;
            if action < 6 {
                let contents = [rng.u64(..2), rng.u64(2..6), 10 + step];
                let created = create(&repository, ["a", "a", "b"][rng.usize(..3)], cut_ms, &contents).await;
                *store.1.lock().unwrap() = Faults::default();
                let after = restorable(&repository).await;
                assert!(before.iter().all(|id| after.contains(id)), "seed {seed}");
                if let (Ok(id), true) = (created, is_listed_whole) {
                    assert_eq!(
                        after.last(),
                        Some(&id),
                        "seed {seed}: the last one written is the newest"
                    );
                }
                continue;
            }
            let mut retention = Retention {
                now_ms,
                ..Retention::default()
            };
            match action {
                6 | 7 => retention.count = Some(rng.u32(1..3)),
                8 => retention.within_ms = Some(rng.u64(..5) * DAY_MS),
                _ => retention.named = rng.choose_multiple(ids.iter().cloned().chain(["none".to_owned()]), 2),
            }
            let pruned = prune(&repository, &retention).await;
            *store.1.lock().unwrap() = Faults::default();
            let after = restorable(&repository).await;
            assert!(
                before.is_empty() || !after.is_empty(),
                "seed {seed}, step {step}: {retention:?} gave {pruned:?}"
            );
            if is_listed_whole && retention.named.is_empty() {
                assert_eq!(repository.ids().await.unwrap().last(), ids.last(), "seed {seed}");
            }
            deleted += pruned.as_ref().map_or(0, |plan| plan.deleted.len());
            refused += usize::from(pruned.is_err_and(|error| error.message.contains("nothing was deleted")));
        }
    }
    assert!(deleted > 100 && refused > 20, "{deleted} deleted, {refused} refused");
}

#[tokio::test]
async fn a_backup_from_the_future_displaces_no_other() {
    let (repository, _) = in_memory().await;
    let mut ids = Vec::new();
    for day in [20_000, 20_001, 20_300, 20_002] {
        ids.push(create(&repository, "a", day * DAY_MS, &[day]).await.unwrap());
    }
    assert_eq!(repository.choose(None, |_| true).await.unwrap().id, ids[3]);
    let retention = Retention {
        within_ms: Some(DAY_MS),
        now_ms: 20_002 * DAY_MS,
        ..Retention::default()
    };
    let plan = prune(&repository, &retention).await.unwrap();
    assert_eq!(plan.deleted, ids[..1]);
    assert!(plan.warnings[0].contains(&ids[2]));
}

#[tokio::test]
async fn chunks_without_a_backup_go_only_on_request() {
    let (repository, _) = in_memory().await;
    let id = create(&repository, "a", 0, &[1]).await.unwrap();
    repository.delete_backup(&id).await.unwrap();
    let mut retention = Retention {
        count: Some(7),
        ..Retention::default()
    };
    assert_eq!(prune(&repository, &retention).await.unwrap_err().exit, exit::REFUSED);
    assert_eq!(repository.chunks().await.unwrap().len(), 1);
    retention.allows_empty = true;
    prune(&repository, &retention).await.unwrap();
    assert!(repository.chunks().await.unwrap().is_empty());
}
