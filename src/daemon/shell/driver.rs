//! The loop around the core: wait for something, take in everything that is there, settle once, carry out the effects.
//!
//! ```text
//! inbox --take all--> step, step, step --> settle --> effects
//!                                                       |-- Send      -> one frame per peer
//!   disk <- Persist, Checkpoint, Install ---------------|-- Reply     -> one write per client
//!                                                       '-- Event     -> log line
//! ```
//! Nothing here waits but the first line: what the effects start reports back through the inbox.
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::clients::accounts::Account;
use super::clients::forbids;
use super::clients::queue::{FairQueue, Party};
use super::clients::session::Session;
use super::clients::strain::Strain;
use super::disk::Disk;
use super::faults::FaultFile;
use super::inbox::{DiskReport, Report};
use super::os::clock;
use super::os::data_files::DataFiles;
use super::os::notify::Notifier;
use super::peers::link::Link;
use super::peers::snapshots;
use super::peers::snapshots::ToSend;
use super::pki::issuing::{Issuing, certificates};
use super::pki::join::{INTERNAL, Intercepted, Joins};
use super::telemetry::health::stalled_lane;
use super::telemetry::{count, tell};
use super::{Shared, StopReason};
use isx_core::effect::Effect;
use isx_core::input::{Input, SessionId};
use isx_core::node::Node;
use isx_core::shares::Held;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::NodeId;
use isx_protocol::message::Message;
use isx_protocol::request::{Request, RequestFrame, Response};
use isx_state::stored::{LogBatch, LogSeq};
use isx_state::time::{Clock, Span, Time};
use isx_store::Store;

mod answering;
mod backups;
mod lanes;
mod logins;
mod measuring;
mod planning;
mod serving;
mod starting;
mod surroundings;
mod survey;
mod watching;

use super::pki::rotation;
use isx_core::event::Event;
use isx_protocol::trust::TrustStep;
use measuring::{Measured, Timed};
use serving::{Ask, Asker, HandedOn, lane};
use survey::{Recipient, Survey};

/// The core is told of disk space this often.
const DISK_SPACE_EVERY: Duration = Duration::from_secs(2);
/// The members that the core knows are looked through this often.
const MEMBERS_EVERY: Duration = Duration::from_millis(250);
/// How soon it is looked again whether floods may go on.
const FLOODS_WAIT: Duration = Duration::from_millis(1);
/// How long a stop waits for answers that are not sent yet.
const SEE_OFF: Duration = Duration::from_millis(200);

/// A stream of a caller.
struct Open {
    session: Arc<Session>,
    /// Whose it is, while some of its requests are in the core.
    party: Option<Party>,
    /// Weight of its requests in the core.
    in_core: u32,
    /// ... and what they hold of their principal's share. Unit: bytes.
    bytes: usize,
    /// Its requests whose turn has come, by their tags.
    timed: BTreeMap<u64, Timed>,
    gathered: Option<answering::Gathered>,
}

impl Open {
    fn new(session: Arc<Session>) -> Self {
        Self {
            session,
            party: None,
            in_core: 0,
            bytes: 0,
            timed: BTreeMap::new(),
            gathered: None,
        }
    }
}

/// Owns the node and everything that only its thread touches.
pub(super) struct Driver {
    shared: Arc<Shared>,
    node: Node,
    store: Store,
    data_files: DataFiles,
    disk: Disk,
    notifier: Arc<Notifier>,
    joins: Joins,
    issuing: Issuing,
    sessions: BTreeMap<SessionId, Open>,
    /// What requests in the core hold whose sessions are closed: they wait there all the same. Unit: bytes.
    gone: HashMap<SessionId, (Arc<Account>, usize)>,
    /// Requests that wait for their turn.
    queue: FairQueue<Ask>,
    /// Requests of callers in the core that do not weigh what a usual one does.
    heavy: HashMap<(SessionId, u64), u32>,
    /// Requests that peers handed on, in the core.
    handed_on: HashMap<(NodeId, u64), HandedOn>,
    /// Requests in the core whose answers have to cover all lanes.
    surveys: HashMap<Recipient, Survey>,
    lane: lanes::LaneWatch,
    links: BTreeMap<NodeId, Arc<Link>>,
    /// What the core was last told of peers' logs.
    peer_persisted: BTreeMap<NodeId, u64>,
    effects: Vec<Effect>,
    /// Messages of the drain under way, by peer; emptied and kept.
    sends: BTreeMap<NodeId, Vec<Message>>,
    /// Sessions with answers in the drain under way.
    answered: Vec<SessionId>,
    strain: Strain,
    measured: Measured,
    watched: watching::Watched,
    faults: FaultFile,
    /// Whether the core was told of a new member since; see `learn_members`.
    map_version: u64,
    wanted_peers_version: u64,
    /// Version of the map whose tokens the gateway has.
    tokens_version: u64,
    stop_deadline: Option<Instant>,
    ended: Option<StopReason>,
}

impl Driver {
    pub(super) fn new(
        shared: Arc<Shared>,
        node: Node,
        store: Store,
        disk: Disk,
        notifier: Arc<Notifier>,
        faults: FaultFile,
        effects: Vec<Effect>,
    ) -> Self {
        Self {
            joins: Joins::new(shared.clone()),
            measured: Measured::new(&shared.config, clock::monotonic()),
            watched: Default::default(),
            data_files: DataFiles::open(&shared.data_dir),
            faults,
            shared,
            node,
            store,
            disk,
            notifier,
            issuing: Issuing::default(),
            sessions: BTreeMap::new(),
            gone: HashMap::new(),
            queue: FairQueue::new(clock::monotonic()),
            heavy: HashMap::new(),
            handed_on: HashMap::new(),
            surveys: HashMap::new(),
            lane: Default::default(),
            links: BTreeMap::new(),
            peer_persisted: BTreeMap::new(),
            effects,
            sends: BTreeMap::new(),
            answered: Vec::new(),
            strain: Strain::new(clock::monotonic()),
            map_version: u64::MAX,
            wanted_peers_version: u64::MAX,
            tokens_version: u64::MAX,
            stop_deadline: None,
            ended: None,
        }
    }

    /// Runs the node until it stops, and says why it did.
    pub(super) async fn run(mut self) -> StopReason {
        let start = Instant::now();
        let watchdog = self.notifier.watchdog_interval();
        let mut disk_space_due = start;
        let mut members_due = start;
        let mut watchdog_due = start;
        let mut reports = Vec::new();
        let mut replay = Some(starting::Replay::new(&mut self.node));
        // What the node wants done before anything has happened.
        self.drain();
        loop {
            if let Some(reason) = self.ended.take() {
                self.see_off().await;
                self.leave_host();
                // The thread also serves connections of other lanes.
                let _ = tokio::task::spawn_blocking(move || self.disk.finish()).await;
                return reason;
            }
            let mut due = wake_at(self.node.next_deadline() + self.node.slack()).min(disk_space_due);
            if let Some(mark) = self.queue.next_mark() {
                due = due.min(wake_at(mark));
            }
            if let Some(deadline) = self.stop_deadline {
                due = due.min(deadline);
            }
            let is_strained = self.queue.may_be_flooded() && self.strain.holds_floods_back(clock::monotonic());
            if self.queue.hold_floods(is_strained) {
                due = due.min(Instant::now() + FLOODS_WAIT);
            }
            // A timer would round "now" up to the next millisecond.
            if !self.queue.is_ready() && (replay.is_none() || due > Instant::now()) {
                tokio::select! {
                    biased;
                    () = self.shared.inbox.filled() => {}
                    () = sleep_until(due) => {}
                }
            }
            let now = Instant::now();
            if self.stop_deadline.is_some_and(|deadline| now >= deadline) {
                tracing::warn!("stopping although leaderships could not be handed over in time");
                self.ended = Some(StopReason::Asked);
                continue;
            }
            self.shared.inbox.take(&mut reports);
            count(&self.shared.counters.rounds);
            // Leases are only sound if the clock is read after the inputs have arrived.
            let clock = clock::now();
            self.measured.round = clock.now;
            if clock.now >= self.node.next_deadline() {
                self.step(clock, Input::Ticked);
            }
            for report in reports.drain(..) {
                self.take_in(clock, report);
            }
            if now >= disk_space_due {
                disk_space_due = now + DISK_SPACE_EVERY;
                self.tell_disk_space(clock);
                self.sweep_handed_on(clock.now);
                self.look_around(clock);
            }
            self.serve(clock);
            self.node.settle(clock, &mut self.store, &mut self.effects);
            self.shared.copy_pace.set(self.node.copy_rate());
            self.refuse_old_peers();
            self.learn_wanted_peers();
            self.start_planner();
            let is_first = self.shared.node.lane() == 0;
            if is_first {
                self.shared.access.learn_list(self.node.access_list());
            }
            self.drain();
            replay.take_if(|replay| replay.ends_with(now.elapsed(), &mut self.node, &self.notifier));
            // Until the log is replayed, the map may have tokens that were revoked.
            if replay.is_none() && is_first {
                self.learn_tokens(now >= members_due);
            }
            // A node that halts leaves its last entry as it is.
            debug_assert!(
                self.ended.is_some() || self.store.check() == Ok(()),
                "{:?}",
                self.store.check()
            );
            if now >= members_due {
                members_due = now + MEMBERS_EVERY;
                self.learn_members();
                self.learn_faults(clock);
                self.update_host();
            }
            if let Some(interval) = watchdog.filter(|_| now >= watchdog_due && stalled_lane(&self.shared).is_none()) {
                watchdog_due = now + interval;
                self.notifier.alive();
            }
            self.shared.accounts.next_turns(self.queue.is_alone());
            self.shared.health.learn(self.node.map());
            self.shared.health.turned(clock.wall_ms);
            // The readers' turn: they may have more by now, and the next round takes all of it.
            tokio::task::yield_now().await;
        }
    }

    /// Gives the last answers a moment to leave.
    async fn see_off(&self) {
        let deadline = Instant::now() + SEE_OFF;
        while Instant::now() < deadline && self.sessions.values().any(|open| open.session.has_answers()) {
            tokio::time::sleep(SEE_OFF / 20).await;
        }
        // From the streams into packets.
        tokio::time::sleep(SEE_OFF / 20).await;
    }

    fn step(&mut self, clock: Clock, input: Input) {
        #[cfg(test)]
        super::tests::observer::input(self.shared.node, clock.now, &input);
        self.node.step(clock, input, &mut self.store, &mut self.effects);
    }

    fn take_in(&mut self, clock: Clock, report: Report) {
        match report {
            Report::Asked { session, requests } => {
                let party = self.queue.party(clock.now, &session.account.who);
                for (frame, bytes) in requests {
                    let target = frame.request.target();
                    let lane = lane(session.id.0, &target);
                    let ask = Ask {
                        from: Asker::Caller(session.clone(), frame, target),
                        at: clock.now,
                        bytes: bytes as usize,
                    };
                    self.queue.push(clock.now, party, lane, ask);
                }
            }
            Report::Reads(session) => self.queue.go_on(&session.account.who, session.id.0),
            Report::Received {
                link,
                persisted,
                messages,
                bytes,
            } => {
                link.unread.sub(bytes);
                let from = link.node;
                let current = self.links.get(&from);
                if !current.is_some_and(|current| Arc::ptr_eq(current, &link))
                    || self.faults.now.cut_from.contains(&from.host())
                {
                    // Of a connection that was replaced, or of a peer that was refused.
                    return;
                }
                let known = self.peer_persisted.entry(from).or_default();
                if *known < persisted {
                    *known = persisted;
                    let seq = LogSeq(persisted);
                    self.step(clock, Input::PeerPersisted { peer: from, seq });
                }
                let messages = self.queue_handed_on(clock, from, messages);
                if !messages.is_empty() {
                    self.step(clock, Input::Received { from, messages });
                }
            }
            Report::Disk(report) => self.take_in_disk(clock, report),
            Report::Input(input) => self.step(clock, input),
            Report::SessionOpened(session) => {
                self.sessions.insert(session.id, Open::new(session));
            }
            Report::GaveUp(request, outcome, took) => self.gave_up(&request, outcome, took, clock.now),
            Report::SessionClosed(id) => self.closed(id),
            Report::PeerUp(link) => {
                if let Err(error) = self.shared.check_level(link.level) {
                    return link.refuse(&error);
                }
                let (peer, level) = (link.node, link.level);
                let hello = link.hello.clone();
                let is_replaced = self.links.insert(peer, link).is_some();
                self.step(clock, Input::Greeted { hello });
                self.step(clock, Input::PeerLevel { peer, level });
                if is_replaced {
                    // What was on its way over the old connection is lost.
                    self.step(clock, Input::Connected { peer, up: false });
                }
                self.step(clock, Input::Connected { peer, up: true });
            }
            Report::PeerDown(link) => {
                let peer = link.node;
                if self.links.get(&peer).is_some_and(|current| Arc::ptr_eq(current, &link)) {
                    self.links.remove(&peer);
                    self.step(clock, Input::Connected { peer, up: false });
                }
            }
            Report::Spooled(session, tag, bytes, response) => self.answer(session, tag, *response, None, bytes),
            Report::Removed => self.removed(": a peer says so"),
            Report::Run(work) => work(self),
            Report::LaneFailed(reason) => self.ended = Some(reason),
            Report::Refused(why) => {
                tracing::error!("a peer does not accept this node: {why}");
                if let Err(error) = isx_store::mark_refused(&self.shared.data_dir) {
                    tracing::error!("the refusal is not recorded: {error}");
                }
                self.ended = Some(StopReason::Refused(why));
            }
            Report::Stop { at_once: true } => self.ended = Some(StopReason::Asked),
            Report::Stop { at_once: false } => {
                self.shared.health.stops();
                let limit = self.shared.config.stop_timeout;
                self.notifier.stopping("handing over leaderships", limit * 2);
                // Lane 0 goes last, and forwards the requests of the lanes that have stopped.
                let is_first = self.shared.node.lane() == 0;
                self.stop_deadline
                    .get_or_insert(Instant::now() + if is_first { limit } else { limit / 2 });
                if !(is_first && self.shared.lanes.stop()) {
                    self.step(clock, Input::StopAsked);
                }
            }
            Report::LanesStopped => self.step(clock, Input::StopAsked),
        }
    }

    fn take_in_disk(&mut self, clock: Clock, report: DiskReport) {
        match report {
            DiskReport::Persisted(seq) => {
                // Before anything that this lets go is sent.
                let persisted = &self.shared.persisted;
                let before = persisted.fetch_max(seq.0, std::sync::atomic::Ordering::Release);
                // Peers are told this number, and count on it after any restart.
                assert!(before < seq.0, "log write {seq} is synced behind {before}");
                self.measured.slow.synced(seq, clock.now);
                self.step(clock, Input::Persisted { seq });
            }
            DiskReport::Checkpointed(trim) => {
                self.store.checkpointed();
                self.disk.trim(trim);
                self.step(clock, Input::Checkpointed);
            }
            DiskReport::Merged => self.store.merged(),
            DiskReport::Installed(shard, trim) => {
                self.store.installed(shard);
                self.disk.trim(trim);
                self.step(clock, Input::Installed { shard });
            }
            DiskReport::Failed { what, why, is_full } => {
                tracing::error!("writing {what} failed: {why}; stopping, because what reached the disk is not known");
                let why = format!("writing {what} failed: {why}");
                self.ended = Some(match is_full {
                    true => StopReason::DiskFull(why),
                    false => StopReason::Disk(why),
                });
            }
        }
    }

    /// A session is gone, and everything that it held.
    fn closed(&mut self, id: SessionId) {
        let Some(mut open) = self.sessions.remove(&id) else {
            return;
        };
        open.hand_out(&self.shared.counters);
        let (session, in_core) = (open.session, open.in_core);
        if open.bytes > 0 {
            self.gone.insert(id, (session.account.clone(), open.bytes));
        }
        let waiting = self.queue.forget(&session.account.who, id.0);
        self.queue.left_of(&session.account.who, in_core);
        self.heavy.retain(|(of, _), _| *of != id);
        let bytes = waiting.iter().map(|ask| ask.bytes).sum();
        session.account.give(Held::RequestBytes, bytes);
        session.release();
    }

    /// A request goes to the core, unless it is about certificates: the core has none.
    fn ask(&mut self, clock: Clock, session: &Arc<Session>, frame: RequestFrame, bytes: u32) {
        let RequestFrame {
            tag,
            timeout_ms,
            request,
        } = frame;
        if let Some(error) = forbids(&session.principal, &request) {
            count(&self.shared.counters.nobody_refused);
            self.answer(session.id, tag, Response::Error(error), None, bytes);
            return;
        }
        if let Err(error) = self.authorize(session, &request) {
            let (principal, call) = (session.principal.clone(), request.call().name);
            self.step(
                clock,
                Input::Noted {
                    principal,
                    call,
                    about: error.text.clone(),
                    error: Some(error.code),
                },
            );
            return self.answer(session.id, tag, Response::Error(error), None, bytes);
        }
        if self.spool_answers(session, (tag, bytes), &request) {
            return;
        }
        self.note_survey(Recipient::Caller(session.id, tag), &request);
        let call = request.call().name;
        let intercepted = match request {
            Request::Gateway => Intercepted::Answer(self.gateway(session, clock)),
            Request::Inspect(topic) => Intercepted::Answer(self.inspect(topic, clock)),
            Request::SkipTime { limit_ms } => Intercepted::Answer(self.skip_time(limit_ms, clock)),
            Request::Trust(TrustStep::Show) => {
                Intercepted::Answer(rotation::state(&self.shared, session.principal.role))
            }
            Request::Trust(step) => match self.shared.credentials.submit((step, session.clone(), tag, bytes)) {
                Ok(()) => return,
                Err(error) => Intercepted::Answer(Response::Error(error)),
            },
            Request::Certificates => Intercepted::Answer(certificates(&self.shared)),
            // Its status is a part of what a node measures; `send` adds the rest.
            Request::Metrics { .. } => self.joins.intercept(session, tag, Request::Status),
            Request::SignCertificate { csr_pem, user, ttl_s } => {
                self.issuing.ask(&self.shared, session, tag, (csr_pem, user, ttl_s))
            }
            request => self.joins.intercept(session, tag, request),
        };
        match intercepted {
            Intercepted::Answer(response) => {
                if let Response::Error(error) = &response {
                    let noted = Input::Noted {
                        principal: session.principal.clone(),
                        call,
                        about: error.text.clone(),
                        error: Some(error.code),
                    };
                    self.step(clock, noted);
                }
                self.answer(session.id, tag, response, None, bytes);
            }
            Intercepted::Pass {
                session: asker,
                tag,
                principal,
                request,
            } => {
                // What the shell asks itself is short, and bounded where it waits.
                let is_own = asker == INTERNAL;
                if is_own {
                    self.give_back(session.id, bytes);
                }
                let (session, bytes) = (asker, if is_own { 0 } else { bytes });
                let input = Input::Asked {
                    session,
                    tag,
                    timeout_ms,
                    principal,
                    request,
                    bytes,
                };
                self.step(clock, input);
            }
        }
    }

    /// Carries out the effects in order; messages and answers are gathered and handed over at the end.
    fn drain(&mut self) {
        let mut appends = Vec::new();
        let mut read_clock = None;
        self.measured.now = clock::monotonic();
        for effect in std::mem::take(&mut self.effects) {
            match effect {
                Effect::Send { to, mut message } => {
                    if let Message::ForwardReply { id, response, .. } = &mut message
                        && let Some(handed) = self.handed_on.remove(&(to, *id))
                    {
                        self.left_peer(handed);
                        let recipient = Recipient::Peer(to, *id);
                        if let Some(survey) = self.take_survey(recipient) {
                            self.survey(survey, std::mem::replace(response, Response::Asked), recipient);
                            continue;
                        }
                    }
                    self.sends.entry(to).or_default().push(message);
                }
                Effect::Reply {
                    session,
                    tag,
                    mut response,
                    hint,
                    valid_until,
                    bytes,
                } => {
                    // One look at the clock for all answers of the drain: it is short against what leases allow for.
                    let late =
                        valid_until.is_some_and(|until| *read_clock.get_or_insert_with(clock::monotonic) > until);
                    if late {
                        count(&self.shared.counters.leases_missed);
                        response = Response::Error(WireError::new(
                            Code::LeaderChanged,
                            "the answer was ready too late for the lease it was read under; read again",
                        ));
                    }
                    self.answer(session, tag, response, hint, bytes);
                }
                Effect::Persist { seq, batch } => appends.push((seq, batch)),
                Effect::Checkpoint { replicas } => {
                    // In order with the log: what the checkpoint says is in the log has been handed to it.
                    self.append(&mut appends);
                    let job = self.store.checkpoint(replicas);
                    self.disk.checkpoint(job);
                }
                Effect::Install(install) => {
                    self.append(&mut appends);
                    let shard = install.meta.shard.id;
                    let job = self.store.install(*install);
                    self.disk.install(shard, job);
                }
                Effect::Unstage(copy) => self.shared.staging.release(&copy),
                Effect::SendSnapshot {
                    to,
                    header,
                    range,
                    attempt,
                } => match self.store.snapshot_of(&header.raft.snapshot_ranges(&range)) {
                    Ok(rows) => {
                        let (ranges, header) = (header.raft.snapshot_ranges(&range), *header);
                        let what = ToSend {
                            to,
                            header,
                            ranges,
                            attempt,
                            rows,
                        };
                        snapshots::send(&self.shared, self.links.get(&to).cloned(), what);
                    }
                    Err(error) => {
                        self.ended = Some(StopReason::Disk(format!("reading {range} failed: {error}")));
                    }
                },
                Effect::KeepView { cut, shard, range } => {
                    self.keep_view(cut, (shard, shard), &range, Default::default())
                }
                Effect::KeepChangedView {
                    cut,
                    shard,
                    range,
                    changes,
                } => self.keep_view(
                    cut,
                    (shard, isx_protocol::recovery::view_id(self.shared.node, shard)),
                    &range,
                    changes,
                ),
                Effect::HashSlice { shard, index } => {
                    if let Some(slice) = self.store.take_kept(shard, index) {
                        let shared = self.shared.clone();
                        tokio::task::spawn_blocking(move || {
                            let sum = slice.sum();
                            shared.inbox.push(Report::Input(Input::Hashed { shard, index, sum }));
                        });
                    }
                }
                Effect::Refuse { peer, error } => {
                    if let Some(link) = self.links.remove(&peer) {
                        link.connection
                            .close(super::net::wire::Close::OtherLife.code(), error.text.as_bytes());
                    }
                }
                Effect::Event(Event::Traced(span)) => self.shared.spans.record(*span),
                Effect::Event(event) => {
                    if event.is_candidacy() {
                        count(&self.shared.counters.elections);
                    }
                    tell(&event);
                }
                Effect::Stopped => {
                    tracing::info!("leaderships are handed over");
                    self.ended.get_or_insert(StopReason::Asked);
                }
                Effect::Halt { reason } => {
                    tracing::error!("the node stops: {reason}");
                    self.ended = Some(StopReason::Halted(reason));
                }
            }
        }
        self.append(&mut appends);
        self.keep_begun();
        for (to, messages) in &mut self.sends {
            if messages.is_empty() {
                continue;
            }
            match self
                .links
                .get(to)
                .filter(|_| !self.faults.now.cut_from.contains(&to.host()))
            {
                Some(link) => link.send(messages, &self.shared.counters),
                None => {
                    let unsent = &self.shared.counters.messages_unsent;
                    unsent.fetch_add(messages.len() as u64, std::sync::atomic::Ordering::Relaxed);
                    messages.clear();
                }
            }
        }
        self.hand_out_answers();
    }

    fn append(&mut self, appends: &mut Vec<(LogSeq, LogBatch)>) {
        if let Some(&(seq, _)) = appends.last() {
            self.measured.slow.given(seq, self.measured.now);
            #[cfg(test)]
            super::tests::observer::appends(self.shared.node, appends);
            self.disk.append(std::mem::take(appends));
        }
    }
}

/// When the runtime's clock will show what the core's clock shows at `deadline`.
fn wake_at(deadline: Time) -> Instant {
    let Span(ns) = deadline.since(clock::monotonic());
    Instant::now() + Duration::from_nanos(ns.min(3_600_000_000_000))
}
