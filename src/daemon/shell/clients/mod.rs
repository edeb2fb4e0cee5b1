//! Clients and operators: requests in, answers out, each connection within bounds.
//!
//! A session is one stream of a connection. Its reader parses everything that one read brought and hands it to the
//! driver in one piece; the driver appends answers to the session's buffer, and the writer sends whatever has gathered.
pub(super) mod accounts;
pub(super) mod queue;
pub(super) mod session;
pub(super) mod strain;
pub(super) mod turns;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use self::accounts::{Account, Holding};
use self::session::{Line, Session};
use super::Shared;
use super::inbox::Report;
use super::net::end::End;
use super::net::wire::{FrameReader, Wire};
use super::telemetry::count;
use crate::shell::gateway::access::Fingerprint;
use crate::shell::net::wire::Close;
use isx_core::input::SessionId;
use isx_core::shares::{Held, share_of};
use isx_protocol::audit::CallerAddress;
use isx_protocol::error::{Code, WireError};
use isx_protocol::message::{Principal, Role};
use isx_protocol::previous::Dialect;
use isx_protocol::request::{Request, RequestFrame, Response, ResponseFrame};
use isx_protocol::stranger;
use isx_security::bundle::issuer_of;
use isx_security::tls::certificate_of_peer;
use isx_security::tls::facts_of_peer;

/// Most requests of one session that have no answer yet; more are not read. Unit: requests.
const IN_HAND_MAX: usize = 8192;
/// The same for callers without a certificate.
const IN_HAND_NOBODY_MAX: usize = 4;
/// What a client's connection may have under way in either direction: sent to this node and not read, or sent by it and
/// not acknowledged. Bounds what a client far away gets and sends: 80 MB/s at 100 ms. Unit: bytes.
const WINDOW: usize = 8 << 20;
/// What a connection may have whose principal has used up its share. Unit: bytes.
const WINDOW_MIN: usize = 64 << 10;
/// An admin who ends its own access still gets the answer within this time.
const LAST_ANSWERS: std::time::Duration = std::time::Duration::from_millis(500);
/// An address as the audit trail keeps it.
pub(super) fn address_of(from: SocketAddr) -> CallerAddress {
    let octets = match from.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    };
    CallerAddress::new(octets, from.port())
}

/// Serves a greeted caller until it leaves. Further streams it opens are sessions of their own.
pub(super) async fn serve(shared: &Arc<Shared>, wire: Wire, mut principal: Principal, protocol: u32) {
    principal.from = Some(address_of(wire.connection.remote_address()));
    let connection = wire.connection.clone();
    let account = shared.accounts.of(&share_of(&principal));
    let _window = (principal.role > Role::Nobody).then(|| open_window(&connection, &account));
    spawn_session(shared, wire, principal.clone(), protocol);
    let end = End::of(&connection);
    if let Some((der, facts)) = certificate_of_peer(&connection).zip(facts_of_peer(&connection)) {
        shared
            .credentials
            .note_client((&principal.name, principal.role), &facts, issuer_of(&der));
    }
    let withdrawn = async {
        let why = shared
            .access
            .withdrawn(&principal.name, Fingerprint::of_peer(principal.role, &connection))
            .await;
        tokio::time::sleep(LAST_ANSWERS).await;
        count(&shared.counters.connections_ended);
        connection.close(Close::Refused.code(), why.as_bytes());
    };
    let streams = async {
        while let Ok((send, recv)) = connection.accept_bi().await {
            if principal.role == Role::Nobody {
                break;
            }
            spawn_session(
                shared,
                Wire::new(connection.clone(), send, recv),
                principal.clone(),
                protocol,
            );
        }
    };
    // Both in this task: a caller that gives it up, as for a caller that has to make room, leaves nothing of the connection behind.
    tokio::select! {
        () = end.close_at(shared, &connection) => {}
        () = withdrawn => {}
        () = streams => {}
    }
}

/// Gives a connection the window that its principal's share has room for, until it is dropped.
fn open_window(connection: &quinn::Connection, account: &Arc<Account>) -> Holding {
    let mut holding = Holding::new(account, Held::Windows);
    let mut window = WINDOW;
    while window > WINDOW_MIN && holding.set(window).is_err() {
        window /= 2;
    }
    connection.set_receive_window(quinn::VarInt::from_u32(window as u32));
    connection.set_send_window(window as u64);
    holding
}

/// A number that no other session of this process has.
pub(super) fn next_session() -> SessionId {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    SessionId(NEXT.fetch_add(1, Ordering::Relaxed))
}

fn spawn_session(shared: &Arc<Shared>, wire: Wire, principal: Principal, protocol: u32) {
    let in_hand = if principal.role == Role::Nobody {
        IN_HAND_NOBODY_MAX
    } else {
        IN_HAND_MAX
    };
    let account = shared.accounts.of(&share_of(&principal));
    if let Err(error) = account.take(Held::Streams, 1) {
        count(&shared.counters.streams_refused);
        tracing::debug!(who = %account.who, "a stream was refused: {error}");
        // The other streams of the connection are good.
        return;
    }
    let mut wire = wire;
    wire.frames.count_for(&account);
    let mut session = Session::new(
        next_session(),
        principal,
        account,
        in_hand,
        Line::Quic(wire.connection.clone()),
    );
    session.dialect = Dialect::of(protocol);
    let session = Arc::new(session);
    shared.inbox.push(Report::SessionOpened(session.clone()));
    tokio::spawn(write(shared.clone(), session.clone(), wire.send));
    tokio::spawn(read(shared.clone(), session, wire.connection, wire.frames));
}

async fn read(shared: Arc<Shared>, session: Arc<Session>, connection: quinn::Connection, mut frames: FrameReader) {
    let end = loop {
        session.in_hand.has_room().await;
        session.unread.has_room().await;
        session.pause_for_refusals().await;
        let mut requests = Vec::new();
        let decode = |content: &[u8]| {
            let frame = match session.principal.role {
                Role::Nobody => stranger::read(content)?,
                _ => session.dialect.read_request(content)?,
            };
            Ok((frame, content.len() as u32))
        };
        let outcome = frames.batch_with(&mut requests, decode).await;
        if outcome.is_err() {
            break outcome;
        }
        if session.principal.role == Role::Nobody {
            hand_in(&shared, &session, requests);
            continue;
        }
        for (lane, requests) in shared.lanes.partition(requests) {
            let lane = lane.as_ref().unwrap_or(&shared);
            let rows = lane
                .read_ahead
                .rows_of(requests.iter().map(|(frame, _)| &frame.request));
            lane.read_ahead.load(&session.account, rows).await;
            hand_in(lane, &session, requests);
        }
    };
    if let Err(error) = end {
        error.count(&shared);
        error.close(&connection);
        tracing::debug!(session = session.id.0, "session ended: {error}");
    }
    session.close();
    session.report_closed(&shared.inbox);
}

/// Passes requests that arrived together to the driver, with the bytes that each takes. Those that are over their principal's share are
/// refused here.
pub(super) fn hand_in(shared: &Shared, session: &Arc<Session>, mut requests: Vec<(RequestFrame, u32)>) {
    if shared.node.lane() > 0 && !session.open_in(&shared.inbox) {
        return;
    }
    let mut bytes = requests.iter().map(|(_, each)| *each as usize).sum();
    session.in_hand.add(requests.len());
    let account = &session.account;
    let take = |count: usize, bytes: usize| {
        account.take(Held::Requests, count)?;
        let taken = account.take(Held::RequestBytes, bytes);
        taken.inspect_err(|_| account.give(Held::Requests, count))
    };
    let mut refused = Vec::new();
    let rate = shared.config.caller_rate;
    if rate > 0 || take(requests.len(), bytes).is_err() {
        let now = std::time::Instant::now();
        requests.retain(|(frame, each)| {
            // Operators must still see what a throttled program of theirs does.
            let paced = match rate > 0 && frame.request.is_traffic() {
                true => account.take_at(rate, now),
                false => Ok(()),
            };
            let taken = paced.and_then(|()| take(1, *each as usize));
            taken.map_err(|error| refused.push((frame.tag, error))).is_ok()
        });
        bytes = requests.iter().map(|(_, each)| *each as usize).sum();
        // Answering counts one out.
        account.add(Held::Requests, refused.len());
        if let Some((_, error)) = refused.last() {
            account.note_throttled(error);
        }
    }
    if !requests.is_empty() {
        session.unread.add(bytes);
        shared.inbox.push(Report::Asked {
            session: session.clone(),
            requests,
        });
    }
    if !refused.is_empty() {
        for (tag, error) in refused {
            count(&shared.counters.requests_refused_busy);
            let response = Response::Error(error);
            let frame = ResponseFrame {
                tag,
                response,
                hint: None,
            };
            session.answer(&shared.counters, &[frame]);
        }
        session.flush();
    }
}

async fn write(shared: Arc<Shared>, session: Arc<Session>, mut send: quinn::SendStream) {
    loop {
        let (chunk, closed) = session.take_answers();
        if !chunk.is_empty() {
            let bytes = chunk.len();
            let sent = send.write_chunk(chunk.freeze()).await;
            if session.sent(bytes) {
                session.report_reads(&shared.inbox);
            }
            if sent.is_err() {
                break;
            }
        } else if closed {
            let _ = send.finish();
            break;
        } else {
            session.filled().await;
        }
    }
    // The reader may be waiting for stalled requests to leave the queue, and only the reader ends the session.
    if session.drop_answers() {
        session.report_reads(&shared.inbox);
    }
}

/// What the shell itself says to a request before the core sees it.
pub(super) fn forbids(principal: &Principal, request: &Request) -> Option<WireError> {
    if principal.role == Role::Nobody && !matches!(request, Request::Join { .. }) {
        return Some(WireError::new(
            Code::Forbidden,
            "without a certificate one may only join; connect with a client certificate of this cluster",
        ));
    }
    None
}
