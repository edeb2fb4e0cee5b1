use isx_state::backup::manifest::{Chunk, Manifest};
use tempfile::TempDir;

use super::*;

mod pruning;

async fn open(dir: &TempDir, key: Option<&str>) -> Result<Repository, CtlError> {
    let mut access = Access::default();
    if let Some(key) = key {
        std::fs::write(access.key_file.insert(dir.path().join("key")), key).unwrap();
    }
    Repository::open(dir.path().join("b").to_str().unwrap(), &access, true, |_| ()).await
}

async fn store(repository: &Repository, numbers: impl Iterator<Item = u32>) -> (Vec<Chunk>, u64) {
    let upload = Upload::begin(repository).await.unwrap();
    let mut chunker = Chunker::new(&upload);
    for number in numbers {
        chunker
            .add(format!("{number}{}\n", "x".repeat(1_000)).as_bytes())
            .await
            .unwrap();
    }
    (chunker.finish().await.unwrap(), upload.written_bytes.get())
}

#[tokio::test]
async fn an_insert_changes_only_the_chunks_near_it() {
    let dir = TempDir::new().unwrap();
    let repository = open(&dir, None).await.unwrap();
    let (first, _) = store(&repository, 1..12_000).await;
    assert_eq!(store(&repository, 1..12_000).await, (first.clone(), 0));
    let (second, _) = store(&repository, 0..12_000).await;
    assert!(first.len() > 6);
    assert_eq!(second.iter().filter(|chunk| !first.contains(chunk)).count(), 1);
}

#[tokio::test]
async fn only_the_right_key_opens_a_repository() {
    let (dir, key) = (TempDir::new().unwrap(), "a".repeat(64));
    let (chunks, _) = store(&open(&dir, Some(&key)).await.unwrap(), 0..1).await;
    for (wrong, text) in [
        (None, "is encrypted"),
        (Some(&*"b".repeat(64)), "wrong key"),
        (Some("secret"), "not a key"),
    ] {
        assert!(open(&dir, wrong).await.err().unwrap().message.contains(text));
    }
    let repository = open(&dir, Some(&format!("\u{feff}{}\r\n", key.to_uppercase())))
        .await
        .unwrap();
    assert!(repository.read_chunk(&chunks[0]).await.unwrap().starts_with(b"0xxx"));
    let path = dir.path().join(format!("b/chunks/{0:.2}/{0}", chunks[0].name));
    let stored = std::fs::read(&path).unwrap();
    assert!(zstd::decode_all(&stored[..]).is_err());
    for at in 0..stored.len() {
        for damaged in [
            stored[..at].to_vec(),
            [&stored[..at], &[!stored[at]], &stored[at + 1..]].concat(),
        ] {
            std::fs::write(&path, damaged).unwrap();
            assert_eq!(repository.read_chunk(&chunks[0]).await.unwrap_err().exit, exit::INVALID);
        }
    }
}

#[tokio::test]
async fn a_newer_format_asks_for_an_upgrade() {
    let dir = TempDir::new().unwrap();
    let (repository, manifest) = (
        open(&dir, None).await.unwrap(),
        Manifest {
            format: 99,
            id: new_id(0, 0, None),
            ..Manifest::default()
        },
    );
    Lock::during(&repository, Purpose::Backup, async |lock| {
        Upload::begin(&repository).await?.finish(&manifest, lock).await
    })
    .await
    .unwrap();
    assert_eq!(repository.choose(None, |_| true).await.unwrap_err().exit, exit::SKEW);
    std::fs::write(dir.path().join("b/repository.json"), r#"{"format":99,"key_id":[]}"#).unwrap();
    assert_eq!(open(&dir, None).await.err().unwrap().exit, exit::SKEW);
}

#[tokio::test]
async fn a_backup_fails_if_its_volume_is_unmounted() {
    let dir = TempDir::new().unwrap();
    let repository = open(&dir, None).await.unwrap();
    let manifest = Manifest {
        id: new_id(0, 0, None),
        ..Manifest::default()
    };
    let finished = Lock::during(&repository, Purpose::Backup, async |lock| {
        std::fs::rename(dir.path().join("b"), dir.path().join("volume")).unwrap();
        std::fs::create_dir(dir.path().join("b")).unwrap();
        Upload::begin(&repository).await?.finish(&manifest, lock).await
    });
    assert!(finished.await.unwrap_err().message.contains("is the volume mounted?"));
}

#[tokio::test]
async fn backups_and_pruning_exclude_each_other_until_a_lock_is_stale() {
    use Purpose::{Backup, Prune};
    let dir = TempDir::new().unwrap();
    let repository = &open(&dir, None).await.unwrap();
    let take = async |purpose| Lock::during(repository, purpose, async |_| Ok(())).await;
    for (first, second, is_free) in [
        (Backup, Prune, false),
        (Prune, Backup, false),
        (Prune, Prune, false),
        (Backup, Backup, true),
    ] {
        assert_eq!(
            Lock::during(repository, first, async |_| take(second).await)
                .await
                .is_ok(),
            is_free
        );
    }
    let remote = std::fs::File::create(dir.path().join("b/locks/backup_elsewhere_999999999_0")).unwrap();
    assert_eq!(take(Prune).await.unwrap_err().exit, exit::CONFLICT);
    remote.set_modified(std::time::UNIX_EPOCH).unwrap();
    take(Prune).await.unwrap();
}

#[tokio::test]
async fn the_latest_rounds_are_found_without_listing_the_earlier_ones() {
    let dir = TempDir::new().unwrap();
    let (repository, chain) = (
        open(&dir, None).await.unwrap(),
        Chain {
            cluster: "c".into(),
            journal: 1,
        },
    );
    let file = |number| dir.path().join("b").join(chain.path(number));
    for number in (0..1_000_000).step_by(1_000).chain(1_000_000..1_000_100) {
        std::fs::create_dir_all(file(number).parent().unwrap()).unwrap();
        match number {
            // Listing a folder with such a link fails.
            ..1_000_000 => std::os::unix::fs::symlink(".", file(number)).unwrap(),
            _ => std::fs::write(file(number), "").unwrap(),
        }
    }
    assert_eq!(repository.last_round(&chain).await.unwrap(), Some(1_000_099));
    assert_eq!(repository.round_numbers(&chain, 1_000_000).await.unwrap().len(), 100);
    assert!(repository.round_numbers(&chain, 999_999).await.is_err());
}
