//! Which writes were sent from here: request id, service, key, time. Never a document. With it `isxctl request show ID`
//! needs no more than the id.
use std::fs::File;
use std::io;
use std::io::{Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{FlockOperation, flock};

use isx_protocol::error::REQUEST_MEMORY;
use isx_protocol::id::RequestId;

/// Beyond this the older half is forgotten. Unit: bytes; about four thousand lines.
const BYTES_MAX: u64 = 400 << 10;

/// A write that was sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) id: RequestId,
    pub(crate) service: String,
    pub(crate) key: String,
    /// Unit: ms since 1970.
    pub(crate) sent_ms: u64,
    /// When the id was sent for the first time; `None`: not from here, or too long ago for the journal. Each repeat takes it over, for
    /// the first entry goes before the others. Unit: ms since 1970.
    pub(crate) first_ms: Option<u64>,
}

/// The user's directory for state, `isx` in it.
pub(crate) fn state_directory(variable: impl Fn(&str) -> Option<String>) -> PathBuf {
    let set = |name| variable(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    match set("XDG_STATE_HOME").filter(|dir| dir.is_absolute()) {
        Some(state) => state.join("isx"),
        None => set("HOME")
            .unwrap_or_else(|| PathBuf::from("."))
            .join(".local/state/isx"),
    }
}

fn path() -> PathBuf {
    state_directory(|variable| std::env::var(variable).ok()).join("requests")
}

/// Notes a write that is about to be sent for the first time. A journal that can't be written does not stop the command: the
/// error of an unknown outcome names service and key as well.
pub(crate) fn note(service: &str, key: &str, id: RequestId) {
    let now_ms = now_ms();
    let _ = append(&path(), &entry(service, key, id, now_ms, Some(now_ms)));
}

/// Notes a write that is about to be sent under an id that may have been sent before, and says when that was first done.
pub(crate) fn note_again(service: &str, key: &str, id: RequestId) -> Option<SystemTime> {
    note_again_in(&path(), &entry(service, key, id, now_ms(), None))
}

fn note_again_in(path: &Path, entry: &Entry) -> Option<SystemTime> {
    let known = std::fs::read_to_string(path)
        .ok()
        .and_then(|text| look(&text, entry.id));
    let first_ms = known.and_then(|known| known.first_ms);
    let _ = append(
        path,
        &Entry {
            first_ms,
            ..entry.clone()
        },
    );
    first_ms.map(|first_ms| UNIX_EPOCH + Duration::from_millis(first_ms))
}

/// Whether its entity still remembers all that was done under this id.
pub(crate) fn is_young(id: RequestId) -> bool {
    let first_ms = find(id).and_then(|entry| entry.first_ms);
    let age_ms = first_ms.and_then(|first_ms| now_ms().checked_sub(first_ms));
    age_ms.is_some_and(|age_ms| Duration::from_millis(age_ms) < REQUEST_MEMORY)
}

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_millis() as u64
}

fn entry(service: &str, key: &str, id: RequestId, sent_ms: u64, first_ms: Option<u64>) -> Entry {
    Entry {
        id,
        service: service.to_owned(),
        key: key.to_owned(),
        sent_ms,
        first_ms,
    }
}

/// The newest entry of an id.
pub(crate) fn find(id: RequestId) -> Option<Entry> {
    let text = std::fs::read_to_string(path()).ok()?;
    look(&text, id)
}

fn look(text: &str, id: RequestId) -> Option<Entry> {
    text.lines().rev().filter_map(parse).find(|entry| entry.id == id)
}

fn append(path: &Path, entry: &Entry) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory)?;
    }
    let mut options = File::options();
    let mut file = options.read(true).append(true).create(true).mode(0o600).open(path)?;
    // Another isxctl may be cutting it down.
    flock(&file, FlockOperation::LockExclusive)?;
    // JSON strings: a key may hold whatever a key may hold.
    let Entry {
        id,
        service,
        key,
        sent_ms,
        first_ms,
    } = entry;
    let key = serde_json::Value::from(key.as_str());
    let first = first_ms.map_or_else(|| "-".to_owned(), |first_ms| first_ms.to_string());
    let line = format!("{id}\t{service}\t{key}\t{sent_ms}\t{first}\n");
    if file.metadata()?.len() + line.len() as u64 > BYTES_MAX {
        let mut text = String::new();
        file.read_to_string(&mut text)?;
        let middle = text.len() / 2;
        let keep = text
            .char_indices()
            .find(|&(at, c)| at > middle && c == '\n')
            .map_or(text.len(), |(at, _)| at + 1);
        file.set_len(0)?;
        file.rewind()?;
        file.write_all(&text.as_bytes()[keep..])?;
    }
    file.write_all(line.as_bytes())
}

fn parse(line: &str) -> Option<Entry> {
    let mut parts = line.split('\t');
    let entry = Entry {
        id: parts.next()?.parse().ok()?,
        service: parts.next()?.to_owned(),
        key: serde_json::from_str(parts.next()?).ok()?,
        sent_ms: parts.next()?.parse().ok()?,
        first_ms: match parts.next()? {
            "-" => None,
            first_ms => Some(first_ms.parse().ok()?),
        },
    };
    parts.next().is_none().then_some(entry)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_finds_what_it_noted_and_stays_small() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("deep/requests");
        let entry = |n: u64| Entry {
            id: RequestId(n.into()),
            service: "campaign".into(),
            key: format!("c-\t\"{n}"),
            sent_ms: n,
            first_ms: Some(n),
        };
        let last = 9_000;
        for n in 1..=last {
            append(&file, &entry(n)).expect("writable");
        }
        let text = std::fs::read_to_string(&file).expect("readable");
        assert!(text.len() as u64 <= BYTES_MAX && text.lines().count() > 1_000);
        assert!(text.lines().all(|line| parse(line).is_some()));
        assert_eq!(look(&text, RequestId(last.into())), Some(entry(last)));
        assert_eq!(look(&text, RequestId(1)), None);
    }

    /// When an id was first sent is told as long as anything is known of it, and never taken from a repeat.
    #[test]
    fn a_repeat_is_no_first_attempt() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("requests");
        let at = |ms| Some(UNIX_EPOCH + Duration::from_millis(ms));
        let sent = |id, sent_ms, first_ms| entry("campaign", "c", RequestId(id), sent_ms, first_ms);
        append(&file, &sent(1, 1_000, Some(1_000))).expect("writable");
        for n in 0..9_000 {
            // The first entry and many repeats are cut off meanwhile.
            if n % 500 == 0 {
                assert_eq!(note_again_in(&file, &sent(1, 2_000 + n, None)), at(1_000), "after {n}");
                assert_eq!(
                    note_again_in(&file, &sent(2, 2_000 + n, None)),
                    None,
                    "it was sent elsewhere"
                );
            }
            append(&file, &sent(100 + u128::from(n), n, Some(n))).expect("writable");
        }
    }
}
