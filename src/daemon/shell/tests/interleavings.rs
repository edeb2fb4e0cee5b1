//! The shell's wake-ups and atomic counters under loom, which tries the interleavings of threads and the stale values of atomics.
//!
//! Jobs reach the disk threads through channels of the standard library, and `places.rs` counts under one lock. Neither has a model.
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Wake, Waker};

use loom::sync::atomic::AtomicBool;
use loom::thread::JoinHandle;

use super::primitives::IN_MODEL;
use super::rig::{self, Rig};
use crate::shell::clients::accounts::{Accounts, Holding};
use crate::shell::clients::session::{Appended, Line, Session};
use crate::shell::inbox::{DiskReport, Inbox, Report};
use crate::shell::net::unread::Unread;
use crate::shell::peers::Peers;
use crate::shell::peers::link::Link;
use crate::shell::telemetry::Counters;
use isx_core::input::SessionId;
use isx_core::shares::Held;
use isx_protocol::codec;
use isx_protocol::id::NodeId;
use isx_protocol::message::{Message, Principal};
use isx_protocol::request::{Response, ResponseFrame};
use isx_state::stored::LogSeq;

/// How often one run interrupts a thread that could continue. `LOOM_MAX_PREEMPTIONS` overrides it.
const PREEMPTIONS_MAX: usize = 3;
/// Loom's default is too small for unoptimised code and for backtraces. Unit: words.
const STACK_WORDS: usize = 64 << 10;

#[test]
fn every_report_wakes_the_driver_and_keeps_its_order() {
    model(|| {
        let inbox = Arc::new(Inbox::default());
        let log = spawn(&inbox, |inbox| {
            for seq in [1, 2] {
                inbox.push(Report::Disk(DiskReport::Persisted(LogSeq(seq))));
            }
        });
        let state = spawn(&inbox, |inbox| inbox.push(Report::Disk(DiskReport::Merged)));
        let mut all = Vec::new();
        run_beside([log, state], async {
            while all.len() < 3 {
                let mut taken = Vec::new();
                inbox.filled().await;
                inbox.take(&mut taken);
                all.extend(taken);
            }
        });
        let synced = all.iter().filter_map(|report| match report {
            Report::Disk(DiskReport::Persisted(seq)) => Some(seq.0),
            _ => None,
        });
        assert_eq!(synced.collect::<Vec<_>>(), [1, 2]);
    });
}

#[test]
fn a_reader_continues_exactly_when_there_is_room() {
    model(|| {
        let unread = Arc::new(Unread::new(10));
        unread.add(20);
        let driver = spawn(&unread, |unread| {
            unread.sub(10);
            unread.sub(10);
        });
        run_beside([driver], async {
            unread.has_room().await;
            unread.add(10);
            unread.has_room().await;
            assert_eq!(unread.held(), 10);
        });
    });
}

#[test]
fn concurrent_holdings_add_up() {
    model(|| {
        let accounts = Accounts::default();
        let account = accounts.of("Writer/ada");
        let other = spawn(&account, |account| {
            Holding::new(account, Held::Frames).set(5).expect("within the share");
        });
        account.take(Held::Frames, 7).expect("within the share");
        account.give(Held::Frames, 4);
        other.join().expect("no panic");
        assert_eq!((account.held(Held::Frames), accounts.total(Held::Frames)), (3, 3));
    });
}

#[test]
fn every_answer_reaches_the_writer_once() {
    model(|| {
        let session = session();
        let driver = spawn(&session, |session| {
            answer(session, 1);
            answer(session, 2);
        });
        let mut tags = Vec::new();
        run_beside([driver], async {
            while tags.len() < 2 {
                let (mut chunk, _) = session.take_answers();
                if chunk.is_empty() {
                    session.filled().await;
                    continue;
                }
                session.sent(chunk.len());
                while let Some(frame) = codec::take_frame(&mut chunk).expect("whole frames") {
                    tags.push(codec::decode::<ResponseFrame>(&frame).expect("an answer").tag);
                }
            }
        });
        assert_eq!(tags, [1, 2]);
        assert_eq!(session.account.held(Held::AnswerBytes), 0);
    });
}

#[test]
fn stalled_requests_resume_when_answers_are_read() {
    model(|| {
        let (session, bytes) = session_over_its_share();
        let writer = spawn(&session, move |session| session.sent(bytes));
        let may_go_on = session.may_go_on();
        let is_resumed = writer.join().expect("no panic");
        assert!(may_go_on || is_resumed, "requests stay stalled");
    });
}

#[test]
fn stalled_requests_resume_when_the_writer_fails() {
    model(|| {
        let (session, bytes) = session_over_its_share();
        answer(&session, 2);
        let inbox = Arc::new(Inbox::default());
        let writer = spawn(&(session.clone(), inbox.clone()), move |(session, inbox)| {
            if session.sent(bytes) {
                inbox.push(Report::Reads(session.clone()));
            }
            if session.drop_answers() {
                inbox.push(Report::Reads(session.clone()));
            }
        });
        run_beside([writer], async {
            while !session.may_go_on() {
                let mut reports = Vec::new();
                while reports.is_empty() {
                    inbox.filled().await;
                    inbox.take(&mut reports);
                }
            }
        });
    });
}

#[test]
fn messages_and_the_close_wake_the_writer_of_a_link() {
    let real = rig::run(async || Rig::start(3).await.link(0, 1));
    model(move || {
        let link = Arc::new(Link::new(real.hello.clone(), real.level, None, real.connection.clone()));
        let pings = [1, 2].map(|at| Message::Ping { at });
        let driver = spawn(&(link.clone(), pings.clone()), |(link, pings)| {
            for ping in pings {
                link.send(&mut vec![ping.clone()], &Counters::default());
            }
        });
        let mut all = Vec::new();
        run_beside([driver], async {
            while all.len() < pings.len() {
                let (messages, _) = link.take();
                if messages.is_empty() {
                    link.filled().await;
                }
                all.extend(messages);
            }
        });
        assert_eq!(all, pings);
        run_beside([spawn(&link, |link| link.close_outbox())], async {
            while !link.take().1 {
                link.filled().await;
            }
        });
    });
}

#[test]
fn crossed_dials_leave_the_driver_with_the_open_link() {
    let real = rig::run(async || Rig::start(3).await.link(0, 1));
    model(move || {
        let (peers, inbox) = (Arc::new(Peers::new(NodeId(1))), Arc::new(Inbox::default()));
        let connect = || {
            let link = Arc::new(Link::new(real.hello.clone(), real.level, None, real.connection.clone()));
            spawn(&(peers.clone(), inbox.clone()), move |(peers, inbox)| {
                peers.attach(&link, inbox).expect("a newer node");
            })
        };
        run_beside([connect(), connect()], async {});
        let mut reports = Vec::new();
        inbox.take(&mut reports);
        assert!(matches!(&reports[..], [_, Report::PeerUp(last)] if Arc::ptr_eq(last, &peers.links()[0])));
    });
}

/// A session with two requests in hand.
fn session() -> Arc<Session> {
    let account = Accounts::default().of("Writer/ada");
    let session = Session::new(SessionId(1), Principal::isx(), account, 2, Line::Http);
    session.in_hand.add(2);
    session.account.add(Held::Requests, 2);
    Arc::new(session)
}

/// A session that any unread answer stalls, and the bytes that its writer is sending.
fn session_over_its_share() -> (Arc<Session>, usize) {
    let session = session();
    session.account.add(Held::AnswerBytes, Held::AnswerBytes.node_max());
    answer(&session, 1);
    let bytes = session.take_answers().0.len();
    (session, bytes)
}

fn answer(session: &Session, tag: u64) {
    let frame = ResponseFrame {
        tag,
        response: Response::Asked,
        hint: None,
    };
    if session.answer(&Counters::default(), &[frame]) == Appended::First {
        session.flush();
    }
}

fn model(body: impl Fn() + Send + Sync + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound.get_or_insert(PREEMPTIONS_MAX);
    let body = Arc::new(body);
    IN_MODEL.set(true);
    builder.check(move || drop(spawn(&body, |body| body())));
    IN_MODEL.set(false);
}

fn spawn<S: Clone + Send + 'static, T: Send + 'static>(
    shared: &S,
    work: impl FnOnce(&S) -> T + Send + 'static,
) -> JoinHandle<T> {
    let shared = shared.clone();
    let builder = loom::thread::Builder::new().stack_size(STACK_WORDS);
    builder.spawn(move || work(&shared)).expect("a thread")
}

/// Polls `task` only when it is woken, and demands that it ends once the threads have. A lost wake-up is thus a failed assertion with all
/// threads joined, not a deadlock.
fn run_beside(threads: impl IntoIterator<Item = JoinHandle<()>>, task: impl Future<Output = ()>) {
    let woken = Arc::new(Woken(AtomicBool::new(true)));
    let waker = Waker::from(woken.clone());
    let mut task = pin!(task);
    let mut state = Poll::Pending;
    let mut poll = || {
        while state.is_pending() && woken.0.swap(false, Ordering::Acquire) {
            state = task.as_mut().poll(&mut Context::from_waker(&waker));
        }
    };
    poll();
    for thread in threads {
        thread.join().expect("no panic");
        poll();
    }
    assert!(state.is_ready(), "a wake-up is lost");
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.swap(true, Ordering::Release);
    }
}
