//! What one read may cost, for every read there is, over rows that hold much more than an answer does.
use super::*;
use crate::replica::Read;
use crate::replica::changes::Changes;
use crate::tests::wire::most_of;
use crate::turn::turn;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::activity::{ActivityFilter, Body, Sent};
use isx_protocol::calls::Kind;
use isx_protocol::change::Since;
use isx_protocol::codec;
use isx_protocol::history::wire::{HistoryQuery, HistoryResponse, HistorySearch, ShardHistory};
use isx_protocol::history::{At, EntryId, Revision};
use isx_protocol::inbox::{self, InboxQuery, InboxResponse, Origin};
use isx_protocol::job::{JobResponse, PassKind, Scan, Selected, Selector, Task};
use isx_protocol::key::{ENTITY_KEY_BYTES_MAX, RowKind, message_rest, row_key, work_key};
use isx_protocol::request::{ChangeContent, ListContent};
use isx_protocol::sample::names_of;
use isx_protocol::schema::rebuild::{Cursor, Derived, Pass, RebuildStep};
use isx_protocol::tentative::LEDGER_ITEMS_MAX;
use isx_state::budget::Budgeted;
use isx_state::entity::document::head::Head;
use isx_state::entity::handlers as queue;
use isx_state::entity::messages::message::*;
use isx_state::entity::pools::tentative::{Reservation, Sums, reservation_rest, sums_rest};
use isx_state::entity::schemas::schema::{ChildRow, child_rest};
use isx_state::history::row::{EntryRow, Replaced, Times, entry_key};
use isx_state::limits::{LOOK_BYTES_MAX, LOOK_ROWS_MAX};

/// Rows of each kind: a few answers' worth.
const MANY: usize = 2 * LOOK_ROWS_MAX + 7;
/// Entities with a large document each: as many holders.
const LARGE: usize = 40;
/// The shard's place in its history.
const HISTORY: u64 = 2 * MANY as u64;

fn at(key: &str) -> Position {
    Position::new("campaign", key)
}

fn other(n: usize) -> Position {
    Position::new("profile", &format!("{n:0>width$}", width = ENTITY_KEY_BYTES_MAX))
}

/// Deleted entities, then large ones that are holders of many pools, then one that has to do with very many.
fn crowded(rows: &mut BTreeMap<Bytes, Bytes>) {
    let head = |exists: bool, bytes: usize| {
        let head = Head {
            version: 1,
            changed_at: 50,
            exists,
            document: vec![b' '; bytes].into(),
            ..Head::default()
        };
        head.encode()
    };
    let (deleted, large) = (head(false, 0), head(true, DOCUMENT_BYTES_MAX));
    for n in 0..MANY {
        rows.insert(row_key(&at(&format!("a-{n:06}")), RowKind::Head, &[]), deleted.clone());
    }
    let reservation = Reservation {
        resource: "pool".into(),
        amount: 1,
        due_ms: 1,
        since_ms: 1,
        until_ms: 1,
    };
    for n in 0..LARGE {
        let holder = at(&format!("b-{n:06}"));
        rows.insert(row_key(&holder, RowKind::Head, &[]), large.clone());
        for pool in 0..64 {
            let row = row_key(&holder, RowKind::Tentative, &sums_rest(&format!("pool-{pool}")));
            rows.insert(row, codec::encode(&Sums::default()));
        }
        for operation in 0..100 {
            let what = [&[1][..], &message_rest(&other(1), operation)].concat();
            rows.insert(work_key(&holder, RowKind::Timer, &what), codec::encode(&1_u64));
            let row = row_key(&holder, RowKind::Tentative, &reservation_rest(&other(1), operation));
            rows.insert(row, codec::encode(&reservation));
        }
    }
    for n in 0..MANY {
        let header = queue::Header {
            set_aside: 1,
            last_error: Some(inbox::LastError {
                handler: "work".into(),
                wall_ms: 1,
                text: "e".repeat(1_000),
            }),
            ..Default::default()
        };
        rows.insert(queue::header_row(&at(&format!("a-{n:06}"))), codec::encode(&header));
    }
    let busy = at("m");
    let header = queue::Header {
        next: MANY as u64,
        set_aside: MANY as u64,
        ..Default::default()
    };
    rows.insert(queue::header_row(&busy), codec::encode(&header));
    for n in 0..MANY {
        let message = inbox::InboxMessage {
            id: RequestId(n as u128),
            handler: "work".into(),
            data: vec![b' '; if n < LARGE { inbox::DATA_BYTES_MAX } else { 2 }].into(),
            origin: Origin::Call(RequestId(n as u128)),
            queued_ms: 1,
            failures: 0,
            error: None,
            is_parked: false,
            trace: None,
        };
        let queued = codec::encode(&queue::Queued {
            message,
            kind: queue::Kind::Callback,
        });
        rows.insert(
            queue::row(&busy, queue::MESSAGE, &(n as u64).to_be_bytes()),
            queued.clone(),
        );
        rows.insert(queue::row(&busy, queue::PARKED, &(n as u128).to_be_bytes()), queued);
    }
    add_versions(&busy, rows);
    let body = |bytes: usize| Body::Put {
        document: vec![b' '; bytes].into(),
    };
    let letter = |bytes| {
        codec::encode(&Letter {
            depth: 0,
            wall_ms: 1,
            returns: false,
            body: body(bytes),
        })
    };
    let parked = |bytes| {
        codec::encode(&Parked {
            code: Code::NotFound,
            reason: "r".repeat(1_000),
            wall_ms: 1,
            body: body(bytes),
        })
    };
    let partner = Partner {
        session: 1,
        next: 3,
        parked: 1,
        ..Partner::default()
    };
    let sent = |n| Sent {
        to: other(n),
        session: 1,
        number: 1,
        action: "put".into(),
        operation: None,
    };
    let sent = codec::encode(&(0..10_000).map(sent).collect::<Vec<_>>());
    let child = ChildRow {
        attached: true,
        feeds: Vec::new(),
    };
    // Few are large: all are gone through.
    let letters = [letter(DOCUMENT_BYTES_MAX / 2), letter(100)];
    let all_parked = [parked(DOCUMENT_BYTES_MAX / 2), parked(100)];
    let partner = codec::encode(&partner);
    for n in 0..MANY {
        let (to, is_small) = (other(n), usize::from(n >= LARGE));
        rows.insert(partner_row(&busy, &to), partner.clone());
        rows.insert(outbox_row(&busy, &to, 1), letters[is_small].clone());
        rows.insert(parked_row(&busy, &to, 1, 1), all_parked[is_small].clone());
        rows.insert(source_row(&busy, &to), codec::encode(&Source::default()));
        rows.insert(
            row_key(&busy, RowKind::Relation, &child_rest("parts", &format!("{n}"))),
            codec::encode(&child),
        );
        // Remembered, and of every hundredth what it sent.
        let request = [&[0; 8][..], &(n as u128).to_be_bytes()].concat();
        rows.insert(row_key(&busy, RowKind::Request, &request), Bytes::from_static(b"?"));
        if n.is_multiple_of(100) {
            rows.insert(
                row_key(&busy, RowKind::Request, &[&request[..], &[1]].concat()),
                sent.clone(),
            );
        }
    }
}

/// Gives an entity a long history, whose oldest documents are large.
fn add_versions(entity: &Position, rows: &mut BTreeMap<Bytes, Bytes>) {
    for version in 1..=MANY as u64 {
        let mut revision = Revision::default();
        let bytes = if version <= LARGE as u64 { DOCUMENT_BYTES_MAX } else { 2 };
        (revision.version, revision.updated_ms) = (version - 1, version - 1);
        (revision.exists, revision.document) = (true, Some(vec![b' '; bytes].into()));
        let row = EntryRow {
            times: Times {
                shard_ms: version,
                wall_ms: version,
            },
            event: Default::default(),
            reversal: Default::default(),
            replaced: Some(Replaced {
                place: version,
                revision,
                removed: None,
            }),
        };
        rows.insert(entry_key(entity, EntryId::of_version(version)), codec::encode(&row));
    }
    let head = Head {
        version: MANY as u64,
        changed_at: MANY as u64 + 1,
        exists: true,
        document: Bytes::from_static(b"{}"),
        ..Head::default()
    };
    rows.insert(row_key(entity, RowKind::Head, &[]), head.encode());
}

/// Questions that cost as much as a read of this name can. A new read needs a line here.
fn questions(name: &str) -> Vec<Request> {
    let (service, key) = ("campaign".to_owned(), "m".to_owned());
    let (start, to) = (at(""), Position::end_of("campaign"));
    let list = |from: Position, limit: u32, documents: bool| Request::List {
        from,
        to: to.clone(),
        limit,
        content: ListContent::with_documents(documents),
    };
    let ledger = |from: Position, to: Position| Request::Ledger {
        from,
        to,
        resume: Bytes::new(),
        limit: LEDGER_ITEMS_MAX,
    };
    let activities = |with: Option<Position>, after: Option<Position>| Request::Activities {
        service: service.clone(),
        key: key.clone(),
        with,
        after,
        limit: ACTIVITY_ITEMS_MAX,
    };
    let pairs = |filter: ActivityFilter| Request::ListActivities {
        from: start.clone(),
        to: to.clone(),
        after: None,
        filter,
        limit: ACTIVITY_ITEMS_MAX,
    };
    let changes = |from: Position, documents: bool| Request::Changes {
        ranges: vec![Since {
            range: KeyRange {
                start: from,
                end: to.clone(),
            },
            after: Some(1),
        }],
        limit: 512,
        content: ChangeContent::with_documents(documents),
        wait_ms: 0,
    };
    match name {
        "Get" => vec![Request::Get { service, key }],
        "List" => vec![
            list(start.clone(), 1, false),
            list(start.clone(), 10_000, false),
            list(at("b"), 10_000, true),
        ],
        "Children" => vec![Request::Children {
            service,
            key,
            relation: "parts".into(),
            after: String::new(),
        }],
        "ShowPair" => vec![Request::ShowPair {
            service,
            key,
            with: other(1),
        }],
        "Activities" => vec![
            activities(None, None),
            activities(None, Some(other(MANY - 2))),
            activities(Some(other(1)), None),
        ],
        "ListActivities" => vec![pairs(ActivityFilter::Pending), pairs(ActivityFilter::Parked)],
        "ShowRequest" => vec![Request::ShowRequest {
            service,
            key,
            id: RequestId(1),
        }],
        "Reservations" => vec![Request::Reservations {
            service,
            key,
            numbers: Vec::new(),
        }],
        "MessageOutcome" => vec![Request::MessageOutcome {
            service,
            key,
            session: 1,
            number: 1,
            version: 1,
        }],
        "Ledger" => vec![
            ledger(start.clone(), to.clone()),
            ledger(at("b-000001"), at("b-000001").successor()),
        ],
        "Changes" => vec![changes(start.clone(), false), changes(at("b"), true)],
        "Scan" => Vec::from([false, true].map(|backward| Request::List {
            from: start.clone(),
            to: to.clone(),
            limit: 10_000,
            content: ListContent::Candidates { backward },
        })),
        "Rebuild" => Vec::from([Pass::Settle, Pass::Resend].map(|pass| {
            Request::Rebuild(Box::new(RebuildStep {
                name: Derived::Links {
                    parent: "profile".into(),
                    child: "campaign".into(),
                },
                revision: 0,
                level: 0,
                cursor: Cursor {
                    pass,
                    row: Bytes::new(),
                },
                tasks: Vec::new(),
            }))
        })),
        "History" => vec![Request::History { service, key }],
        "SchemaRevision" => vec![Request::SchemaRevision { service, key }],
        "Inbox" => {
            let queries = [
                InboxQuery::Show { limit: inbox::LIST_MAX },
                InboxQuery::IsQueued {
                    from: other(1),
                    session: 1,
                    number: 1,
                },
            ];
            Vec::from(queries.map(|query| Request::Inbox {
                service: service.clone(),
                key: key.clone(),
                query,
            }))
        }
        "ListInboxes" => vec![Request::ListInboxes {
            from: start.clone(),
            to: to.clone(),
            only_parked: false,
            limit: inbox::LIST_MAX,
        }],
        "Retained" => {
            let timeline = HistoryQuery::Timeline {
                before: None,
                limit: u32::MAX,
                documents: true,
            };
            let queries = [timeline, HistoryQuery::Revision(At::Version(1))];
            Vec::from(queries.map(|query| Request::Retained {
                service: service.clone(),
                key: key.clone(),
                query,
            }))
        }
        "SearchHistory" => vec![Request::SearchHistory(Box::new(HistorySearch {
            from: start.clone(),
            to: to.clone(),
            resume: Bytes::new(),
            since_ms: 0,
            user: Some("nobody".into()),
            cascades: true,
        }))],
        "JobScan" => {
            let undo = Task::Undo(Selected {
                selector: Selector::User("absent".into()),
                since_ms: 0,
                until_ms: u64::MAX,
                services: Vec::new(),
            });
            Vec::from(
                [(Task::Count(Vec::new()), PassKind::Entities), (undo, PassKind::History)].map(|(task, kind)| {
                    Request::JobScan(Box::new(Scan {
                        task,
                        kind,
                        from: start.clone(),
                        to: to.clone(),
                        resume: Bytes::new(),
                        prefix: String::new(),
                        limit: LIST_ITEMS_MAX,
                        started_ms: 0,
                        sent_by_ms: 0,
                    }))
                }),
            )
        }
        "Versions" => vec![Request::Changes {
            content: ChangeContent::Versions,
            ranges: vec![Since {
                range: KeyRange::all_of("campaign"),
                after: Some(1),
            }],
            limit: u32::MAX,
            wait_ms: 0,
        }],
        "TryWrite" => vec![Request::try_write(Write {
            service,
            key,
            id: RequestId(1),
            condition: Condition::Always,
            change: Change::Delete,
        })],
        unknown => panic!("nobody has said what {unknown} costs at the most"),
    }
}

/// The question for what an answer has left out, where it says that there is more.
fn next_of(request: &Request, response: &Response) -> Option<Request> {
    let mut request = request.clone();
    match (&mut request, response) {
        (
            Request::List {
                to,
                content: ListContent::Candidates { backward: true },
                ..
            },
            Response::Listed { next, .. },
        ) => *to = next.clone()?,
        (Request::JobScan(scan), Response::Job(answer)) if let JobResponse::Found(found) = &**answer => {
            (scan.from, scan.resume) = found.next.clone()?
        }
        (Request::Rebuild(step), Response::Rebuild { next, .. }) => step.cursor.row = next.clone()?,
        (Request::List { from, .. }, Response::Listed { next, .. }) => {
            let next = next.clone()?;
            assert!(*from < next, "{next} is not behind {from}");
            *from = next;
        }
        (Request::Ledger { from, resume, .. }, Response::Ledger(page)) => {
            let next = page.next.clone()?;
            assert!((&*from, &*resume) < (&next.0, &next.1), "{next:?} is not behind {from}");
            (*from, *resume) = next;
        }
        (Request::Activities { after, .. }, Response::Activities(view)) => {
            let next = Some(view.next.clone()?);
            assert!(*after < next);
            *after = next;
        }
        (Request::ListActivities { from, after, .. }, Response::ActivitiesListed { after: more, next, .. }) => {
            assert_eq!(*next, None, "there is one shard");
            let next = Some(more.clone()?);
            assert!(*after < next);
            *from = more.clone()?.0;
            *after = next;
        }
        (Request::ListInboxes { from, .. }, Response::Inbox(answer)) => {
            let InboxResponse::Listed { next, .. } = &**answer else {
                panic!("{answer:?}")
            };
            assert!(*from < next.clone()?);
            *from = next.clone()?;
        }
        (Request::Changes { ranges, .. }, Response::Changed(changed)) => {
            if changed.range.end == ranges[0].range.end {
                return None;
            }
            assert!(ranges[0].range.start < changed.range.end);
            ranges[0].range.start = changed.range.end.clone();
        }
        (request, Response::Retained(answer)) => match (request, &**answer) {
            (
                Request::Retained {
                    query: HistoryQuery::Timeline { before, .. },
                    ..
                },
                HistoryResponse::Timeline(page),
            ) => {
                *before = Some(page.next?);
            }
            (Request::SearchHistory(search), HistoryResponse::Found(page)) => {
                (search.from, search.resume) = page.next.clone()?
            }
            (Request::Changes { ranges, .. }, HistoryResponse::Versions(changed, _)) => match changed.at == HISTORY {
                true if changed.range.end == ranges[0].range.end => return None,
                true => ranges[0].range.start = changed.range.end.clone(),
                // No entity follows the one with many versions, so its place can stand for the rest.
                false => ranges[0].after = Some(changed.at),
            },
            _ => return None,
        },
        _ => return None,
    }
    Some(request)
}

fn entities_in(response: &Response) -> usize {
    match response {
        Response::Listed { items, .. } => items.len(),
        Response::Changed(changed) => changed.items.iter().filter(|change| !change.deleted).count(),
        Response::Ledger(page) => page.items.len(),
        Response::Inbox(answer) if let InboxResponse::Listed { items, .. } = &**answer => items.len(),
        Response::Retained(answer) => match &**answer {
            HistoryResponse::Timeline(page) => page.entries.len(),
            HistoryResponse::Versions(_, items) => items.iter().filter(|item| !item.change.deleted).count(),
            _ => 0,
        },
        _ => 0,
    }
}

/// However much there is, an answer looks at a bounded part of it and fits its frame, and all answers together have all of it.
#[test]
fn every_read_has_a_bound_on_what_it_looks_at() {
    let mut cluster = Cluster::new(1);
    cluster.run(60);
    let (node, rows) = cluster.nodes.get_mut(&NodeId(1)).expect("it is there");
    crowded(&mut rows.0);
    let mut replica = node.group.shards.replicas.remove(&ShardId(1)).expect("it has a copy");
    (replica.history, replica.changes) = (HISTORY, Changes::behind(HISTORY));
    replica.extension.history = Some(Box::new(ShardHistory {
        keep_ms: u64::MAX,
        ..Default::default()
    }));
    let reads = Request::CALLS.iter().filter(|call| call.kind == Kind::Read);
    let names = reads.map(|call| call.name).chain(["Scan", "Versions", "TryWrite"]);
    for (name, request) in names.flat_map(|name| questions(name).into_iter().map(move |request| (name, request))) {
        let (mut next, mut pages, mut found) = (Some(request), 0, 0);
        while let Some(request) = next {
            let state = Budgeted::new(rows);
            let response = match request {
                _ if request.is_watch() => {
                    let waiting = Waiting {
                        waiter: Waiter::Client {
                            session: SessionId(1),
                            tag: 1,
                            bytes: 0,
                        },
                        deadline: Time(u64::MAX),
                        id: RequestId(0),
                    };
                    let (request, mut effects) = (request.clone(), Effects::new());
                    let read = Read {
                        waiting,
                        request,
                        by: String::new(),
                    };
                    let (map, requests) = (&node.group.cluster.map, &mut node.group.requests);
                    node.group
                        .watchers
                        .watch(
                            &replica,
                            read,
                            map,
                            &state,
                            requests,
                            &mut turn!(node.group, &mut effects),
                        )
                        .expect("rows are sound");
                    let answer = effects.into_iter().find_map(|effect| match effect {
                        Effect::Reply { response, .. } => Some(response),
                        _ => None,
                    });
                    answer.expect("an answer at once")
                }
                _ => {
                    node.group
                        .serve_read(&replica, &request, &state)
                        .expect("rows are sound")
                        .0
                }
            };
            assert!(!matches!(response, Response::Error(_)), "{name}: {response:?}");
            // An answer of several parts has a budget for each, and a part ends behind the row that goes beyond it.
            let (rows, bytes) = state.looked_at();
            assert!(rows <= 3 * LOOK_ROWS_MAX, "{name} looks at {rows} rows");
            assert!(bytes <= 4 * LOOK_BYTES_MAX, "{name} looks at {bytes} bytes");
            let encoded = codec::encode(&response);
            let kind = names_of::<Response>()[usize::from(encoded[0])];
            let most = most_of(kind).expect("it is known");
            assert!(encoded.len() <= most, "{name}: {} bytes of {most}", encoded.len());
            found += entities_in(&response);
            pages += 1;
            assert!(pages < 2_000, "{name} goes on for ever");
            next = next_of(&request, &response);
        }
        match name {
            "List" | "Scan" | "Changes" => assert_eq!(found, LARGE + 1, "{name}"),
            "Versions" => assert_eq!(found, LARGE + MANY),
            "Retained" if pages > 1 => assert_eq!(found, MANY),
            "ListInboxes" => assert_eq!(found, MANY + 1),
            "Ledger" => assert!([100, 100 * LARGE].contains(&found), "{found}"),
            _ => {}
        }
    }
}
