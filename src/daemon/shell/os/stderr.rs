//! Standard error behind a bounded queue, so that a stalled reader cannot stall the node.
//!
//! One thread writes. A full queue drops its oldest lines, because the newest say why a node stopped.
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::io::Errno;

/// Lines that wait. The thread holds at most as much again. Unit: bytes.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// How long an exiting process waits for its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Between attempts to write to a full descriptor that the parent process has made non-blocking.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

struct Queue {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    has_thread: bool,
    is_writing: bool,
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue {
    lines: VecDeque::new(),
    bytes: 0,
    has_thread: false,
    is_writing: false,
});
static CHANGED: Condvar = Condvar::new();
/// Lines that overflowed the queue or whose write failed.
pub(in crate::shell) static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Makes [`write_line`] non-blocking for the rest of the process, which must then call [`flush`] before it exits.
pub fn start_queue() {
    let mut queue = lock();
    if !queue.has_thread {
        // A process that gets no thread cannot start a node either, and reports that directly.
        let thread = std::thread::Builder::new().name("isx-stderr".to_owned());
        queue.has_thread = thread.spawn(drain).is_ok();
    }
}

/// Like [`write_line`]. In the journal, each line gets this syslog priority, such as 3 for an error.
pub fn write_with_priority(priority: u8, text: &[u8]) {
    static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
        // A process inherits the variable even if its standard error is redirected.
        let own = rustix::fs::fstat(std::io::stderr()).map(|stat| format!("{}:{}", stat.st_dev, stat.st_ino));
        std::env::var("JOURNAL_STREAM").is_ok_and(|journal| own == Ok(journal))
    });
    if !*IS_JOURNAL {
        return write_line(text);
    }
    let prefix = format!("<{priority}>");
    let lines = text.split_inclusive(|&byte| byte == b'\n');
    write_line(&Vec::from_iter(lines.flat_map(|line| [prefix.as_bytes(), line])).concat());
}

/// Writes a line that has its newline, or queues it after [`start_queue`]. Errors are only counted.
pub fn write_line(line: &[u8]) {
    let mut queue = lock();
    if !queue.has_thread {
        drop(queue);
        let _exclusive = std::io::stderr().lock();
        write_now(line);
        return;
    }
    queue.bytes += line.len();
    while queue.bytes > QUEUE_BYTES_MAX
        && let Some(oldest) = queue.lines.pop_front()
    {
        queue.bytes -= oldest.len();
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
    queue.lines.push_back(line.to_vec());
    drop(queue);
    CHANGED.notify_all();
}

/// Waits until the queued lines are written, for at most a second.
pub fn flush() {
    let is_busy = |queue: &mut Queue| queue.is_writing || !queue.lines.is_empty();
    drop(CHANGED.wait_timeout_while(lock(), FLUSH_TIMEOUT, is_busy));
}

fn drain() {
    let mut reported = 0;
    loop {
        let mut is_writable = false;
        for line in next_batch() {
            is_writable = write_now(&line);
        }
        let dropped = DROPPED.load(Ordering::Relaxed) - reported;
        // After a failed write the report would fail too, and cause the next report.
        if dropped > 0 && is_writable {
            reported += dropped;
            tracing::error!(
                event = "log-dropped",
                dropped,
                "{dropped} log lines were dropped: standard error did not accept them"
            );
        }
    }
}

fn next_batch() -> VecDeque<Vec<u8>> {
    let mut queue = lock();
    queue.is_writing = false;
    CHANGED.notify_all();
    let waited = CHANGED.wait_while(queue, |queue| queue.lines.is_empty());
    let mut queue = waited.unwrap_or_else(PoisonError::into_inner);
    (queue.is_writing, queue.bytes) = (true, 0);
    std::mem::take(&mut queue.lines)
}

/// Returns whether the whole line was written.
fn write_now(mut line: &[u8]) -> bool {
    while !line.is_empty() {
        match rustix::io::write(std::io::stderr(), line) {
            Ok(written @ 1..) => line = &line[written..],
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => std::thread::sleep(RETRY_PAUSE),
            _ => {
                DROPPED.fetch_add(1, Ordering::Relaxed);
                return false;
            }
        }
    }
    true
}

fn lock() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::process::{Child, Command, Stdio};
    use std::time::Instant;

    use super::*;
    use crate::config::LogFormat;

    const LINES: usize = 4_000;
    const IS_CHILD: &str = "STDERR_TEST_CHILD";

    /// Runs the calling test again as a child. The child logs more than pipe and queue hold, and panics when its input ends.
    fn flood() -> Child {
        if std::env::var_os(IS_CHILD).is_some() {
            std::thread::spawn(|| {
                std::thread::sleep(Duration::from_secs(60));
                std::process::exit(1);
            });
            crate::start_logging(LogFormat::Json, "info", "/nonexistent".into());
            (0..LINES).for_each(|n| tracing::info!(n, "{:1000}", ""));
            writeln!(std::io::stdout(), "flooded").unwrap();
            let _ = std::io::stdin().read_line(&mut String::new());
            panic!("the last line");
        }
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", std::thread::current().name().unwrap()])
            .env(IS_CHILD, "1")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut output = BufReader::new(child.stdout.as_mut().unwrap()).lines();
        assert!(output.any(|line| line.unwrap().ends_with("flooded")), "logging blocks");
        child
    }

    #[test]
    fn each_line_is_written_or_reported_as_dropped() {
        let mut child = flood();
        let (mut written, mut dropped, mut last) = (Vec::new(), 0, String::new());
        for line in BufReader::new(child.stderr.take().unwrap()).lines() {
            last = line.unwrap();
            let line: serde_json::Value = last.parse().unwrap();
            written.extend(line["n"].as_u64());
            dropped += line["dropped"].as_u64().unwrap_or(0) as usize;
            if written.len() + dropped >= LINES {
                drop(child.stdin.take());
            }
        }
        assert_eq!(child.wait().unwrap().code(), Some(70));
        assert_eq!(written.len() + dropped, LINES);
        assert!(dropped > 0 && written.is_sorted() && written.ends_with(&[LINES as u64 - 1]));
        assert!(last.contains("the last line"), "{last}");
    }

    #[test]
    fn a_panic_waits_for_a_stalled_reader_and_then_exits() {
        let (mut child, began) = (flood(), Instant::now());
        assert_eq!(child.wait().unwrap().code(), Some(70));
        assert!(began.elapsed() >= FLUSH_TIMEOUT);
    }
}
