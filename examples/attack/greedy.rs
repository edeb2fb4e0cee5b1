//! Attacks with one valid certificate that uses as much of a node as it is given.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use isx::protocol::change::Since;
use isx::protocol::error::Code;
use isx::protocol::key::{KeyRange, Position};
use isx::protocol::message::Role;
use isx::protocol::request::{ChangeContent, ListContent, Request, Response};

use super::line::{Line, Stream};
use super::{Any, Scene, get, put};

/// Streams beside a connection's first.
const STREAMS: usize = 15;

/// Answers received, and errors by code.
#[derive(Default)]
struct Told {
    answers: u64,
    errors: BTreeMap<Code, u64>,
}

impl Told {
    fn note(&mut self, response: &Response) {
        match response {
            Response::Error(error) => *self.errors.entry(error.code).or_default() += 1,
            _ => self.answers += 1,
        }
    }

    fn add(&mut self, other: Told) {
        self.answers += other.answers;
        for (code, count) in other.errors {
            *self.errors.entry(code).or_default() += count;
        }
    }
}

impl std::fmt::Display for Told {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} answers, errors {:?}", self.answers, self.errors)
    }
}

/// Opens connections until `count` or until the node refuses one.
async fn lines(scene: &Scene, count: usize, role: Role) -> Result<Vec<Line>, Any> {
    let mut lines = Vec::new();
    for _ in 0..count {
        match scene.dial("greedy", role).await {
            Ok(line) => lines.push(line),
            Err(error) if lines.is_empty() => return Err(error),
            Err(_) => break,
        }
    }
    Ok(lines)
}

/// Keeps 51,200 requests in flight on 64 streams: 800 on each.
pub async fn overload(scene: &Arc<Scene>, stop: &Arc<AtomicBool>) -> Result<String, Any> {
    const EACH: usize = 800;
    let mut tasks = Vec::new();
    for line in lines(scene, 4, Role::Writer).await? {
        let mut streams = Vec::new();
        for _ in 0..STREAMS {
            streams.push(Stream::open(&line.connection).await?);
        }
        let Line {
            connection,
            stream,
            endpoint,
        } = line;
        streams.push(stream);
        for mut stream in streams {
            let (stop, held) = (stop.clone(), (connection.clone(), endpoint.clone()));
            tasks.push(tokio::spawn(async move {
                let (_held, mut told, mut n) = (held, Told::default(), 0usize);
                let mut request = || {
                    n += 1;
                    let key = format!("greedy-{}", n % 1_000);
                    if n % 4 == 0 { put(&key) } else { get(&key) }
                };
                stream.tell((0..EACH).map(|_| request())).await?;
                while !stop.load(Ordering::Relaxed) {
                    told.note(&stream.answer().await?);
                    stream.tell([request()]).await?;
                }
                Ok::<_, Any>(told)
            }));
        }
    }
    let count = tasks.len();
    let mut told = Told::default();
    for task in tasks {
        told.add(task.await??);
    }
    Ok(format!("{} in flight on {count} streams: {told}", count * EACH))
}

/// Asks for listings of documents of 64 kB and reads nothing.
pub async fn unread(scene: &Arc<Scene>, stop: &Arc<AtomicBool>) -> Result<String, Any> {
    let mut writer = scene.dial("filler", Role::Writer).await?;
    let document = format!(r#"{{"fill":"{}"}}"#, "x".repeat(64 << 10));
    for n in 0..64 {
        let mut request = put(&format!("large-{n}"));
        if let Request::Write {
            write, dry_run: false, ..
        } = &mut request
        {
            write.change = isx::protocol::request::Change::Put(document.clone().into());
        }
        writer.ask(request).await?;
    }
    let listing = || Request::List {
        from: Position::new("campaign", "large-"),
        to: Position::end_of("campaign"),
        limit: 10_000,
        content: ListContent::Documents,
    };
    let lines = lines(scene, 64, Role::Viewer).await?;
    let mut streams = Vec::new();
    for line in &lines {
        for _ in 0..STREAMS {
            if let Ok(mut stream) = Stream::open(&line.connection).await {
                // A stream that the node refuses is left out.
                if stream.tell((0..200).map(|_| listing())).await.is_ok() {
                    streams.push(stream);
                }
            }
        }
    }
    while !stop.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(format!(
        "{} connections, {} streams, 200 listings of 2 MB asked for on each, none read",
        lines.len(),
        streams.len()
    ))
}

/// Asks for changes where there are none, so that the questions wait.
pub async fn watches(scene: &Arc<Scene>, stop: &Arc<AtomicBool>) -> Result<String, Any> {
    let question = |after| Request::Changes {
        ranges: vec![Since {
            range: KeyRange {
                start: Position::new("campaign", "never-"),
                end: Position::new("campaign", "never-z"),
            },
            after,
        }],
        limit: 10,
        content: ChangeContent::Keys,
        wait_ms: 30_000,
    };
    let mut lines = lines(scene, 8, Role::Viewer).await?;
    let Response::Changed(changed) = lines[0].ask(question(None)).await? else {
        return Err("no place in the shard's history".into());
    };
    let question = || question(Some(changed.at));
    for line in &mut lines {
        line.stream.tell((0..5_000).map(|_| question())).await?;
    }
    let mut told = Told::default();
    while !stop.load(Ordering::Relaxed) {
        for line in &mut lines {
            let answer = tokio::time::timeout(Duration::from_millis(1), line.stream.answer()).await;
            if let Ok(answer) = answer {
                told.note(&answer?);
                line.stream.tell([question()]).await?;
            }
        }
    }
    Ok(format!("40,000 questions asked: {told}"))
}

/// Asks for the same comparison again and again.
pub async fn verify(scene: &Arc<Scene>, stop: &Arc<AtomicBool>) -> Result<String, Any> {
    let mut line = scene.dial("greedy", Role::Viewer).await?;
    let Response::Map(map) = line.ask(Request::Map).await? else {
        return Err("no map".into());
    };
    let mut told = Told::default();
    let mut asked = 0;
    while !stop.load(Ordering::Relaxed) {
        for shard in &map.shards {
            asked += 1;
            line.stream.tell([Request::VerifyShard { shard: shard.id }]).await?;
        }
        while let Ok(answer) = tokio::time::timeout(Duration::from_millis(5), line.stream.answer()).await {
            told.note(&answer?);
        }
    }
    Ok(format!("{asked} asked for: {told}"))
}
