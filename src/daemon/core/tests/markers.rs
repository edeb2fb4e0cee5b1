//! A marker goes through every feature. It must then be in no row and no answer, once it is erased or for a user without its entity.
use std::collections::BTreeSet;

use super::handlers::{App, commit, done};
use super::scopes::{aim, all_requests};
use super::*;
use isx_protocol::activity::ActivityAction;
use isx_protocol::backup::{BackupResponse, DirectoryStep};
use isx_protocol::calls::Kind;
use isx_protocol::history::wire::HistoryQuery;
use isx_protocol::inbox::{InboxQuery, Outcome};
use isx_protocol::key::{RowKind, split_row_key};
use isx_protocol::quota::HistoryLimit;
use isx_state::row_kinds::{self, OnErase};
use serde_json::{Value, json};

const MARKER: &str = "marker";
const SCHEMA: &str = r#"
service = "campaign"
fields.text = { type = "string", index = true }
fields.n = { type = "integer", default = 0 }
accept = [{ call = "count", from = "campaign", if = ["$text exists"], ops = [{ op = "inc", path = "n", value = 1 }] }]
handler.add = {}
"#;

fn has_marker(bytes: &[u8]) -> bool {
    bytes.windows(MARKER.len()).any(|part| part == MARKER.as_bytes())
}

fn message(to: &str, action: &str) -> Value {
    json!({"send": [{"to": format!("campaign/{to}"), "action": action, "data": {"text": MARKER}}]})
}

impl App {
    fn with_history() -> Self {
        let mut app = App::with(Cluster::with(1, true), SCHEMA);
        app.keep(Some(HistoryLimit::new(86_400_000, None)));
        for key in ["eu-1", "us-1"] {
            app.commit(key, json!({"put": {}}));
        }
        app
    }

    /// The kinds of the rows with the marker. `None` stands for history.
    fn marked_kinds(&self) -> BTreeSet<Option<u8>> {
        let rows = self.cluster.nodes[&NodeId(1)].1.0.iter();
        let marked = rows.filter(|(key, value)| has_marker(key) || has_marker(value));
        let kind = |key: &Bytes| {
            split_row_key(key)
                .filter(|_| key[0] != isx_protocol::history::wire::KEY_SPACE)
                .map(|(_, kind, _)| kind)
        };
        marked.map(|(key, _)| kind(key)).collect()
    }

    /// Sends every kind of read about these keys. Returns the answers with the marker, and how many were no errors.
    fn read_all(&mut self, keys: &[&str], role: Role, filter: impl Fn(&mut Response)) -> (Vec<Response>, usize) {
        let (service, key) = (String::new, String::new);
        let mut reads = all_requests();
        reads.retain(|request| request.call().kind == Kind::Read && !request.is_watch() && !request.is_dry_run());
        let query = HistoryQuery::Timeline {
            before: None,
            limit: 100,
            documents: true,
        };
        reads.push(Request::Retained {
            service: service(),
            key: key(),
            query,
        });
        reads.push(Request::Inbox {
            service: service(),
            key: key(),
            query: InboxQuery::Show { limit: 100 },
        });
        for with in [None, Some(Position::new("campaign", "us-1"))] {
            reads.push(Request::Activities {
                service: service(),
                key: key(),
                with,
                after: None,
                limit: 100,
            });
        }
        reads.push(Request::ShowPair {
            service: service(),
            key: key(),
            with: Position::new("campaign", "us-1"),
        });
        let (mut marked, mut served) = (Vec::new(), 0);
        for (mut request, key) in keys
            .iter()
            .flat_map(|key| reads.iter().map(move |request| (request.clone(), key)))
        {
            aim(&mut request, "campaign", key);
            let mut response = self.cluster.ask_with(role, 1, request);
            filter(&mut response);
            served += usize::from(!matches!(response, Response::Error(_)));
            marked.extend(has_marker(&isx_protocol::codec::encode(&response)).then_some(response));
        }
        (marked, served)
    }

    /// The error that ends an erasure, once it has stopped waiting.
    fn refusal_to_erase(&mut self, key: &str) -> String {
        let mut resume = Bytes::new();
        loop {
            let request = Request::EraseHistory {
                service: "campaign".into(),
                key: key.into(),
                resume: resume.clone(),
                id: RequestId(3),
            };
            match self.cluster.ask(1, request) {
                Response::Retained(ref answer)
                    if let isx_protocol::history::wire::HistoryResponse::Erased { resume: Some(next), .. } =
                        &**answer =>
                {
                    resume = next.clone()
                }
                Response::Error(error) if error.code == Code::Busy => self.cluster.run(50),
                Response::Error(error) if error.code == Code::UnsafeOp => return error.text,
                other => panic!("{other:?}"),
            }
        }
    }
}

#[test]
fn an_erased_marker_is_in_no_row_and_no_read() {
    let mut app = App::with_history();
    app.write(
        "us-1",
        Change::Commit(commit(json!({"put": {"text": MARKER}, "return": true}))),
    );
    app.commit("us-1", json!({"patch": {"text": format!("{MARKER}-2")}}));
    app.try_call("us-1", "add", json!({"text": MARKER}));
    let reply = Some(json!(MARKER).to_string().into());
    app.handle(Outcome::Done {
        commit: commit(json!({})),
        reply,
    });
    app.commit("us-1", message("eu-1", "count"));
    app.commit("eu-1", message("us-1", "count"));
    let sent = app.commit("us-1", message("eu-1", "add")).sent.remove(0);
    app.cluster.run(100);
    app.handle(Outcome::Refused(format!("not {MARKER}")));
    app.cluster.run(100);
    let kinds = app.marked_kinds();
    let is_rewritten = |kind: &&RowKind| matches!(row_kinds::describe(**kind).on_erase, OnErase::Rewrite(_));
    assert!(
        row_kinds::ALL
            .iter()
            .filter(is_rewritten)
            .all(|kind| kinds.contains(&Some(*kind as u8))),
        "{kinds:?}"
    );
    assert!(!app.read_all(&["eu-1"], Role::Admin, |_| ()).0.is_empty());

    app.write("us-1", Change::Delete);
    app.cluster.run(10);
    // Until they are reclaimed, deleted index entries are in no backup.
    let mut entries = Vec::from_iter(app.cluster.nodes[&NodeId(1)].1.0.clone());
    entries.retain(|(key, _)| key.starts_with(b"campaign.by-") && has_marker(key));
    assert!(!entries.is_empty() && !has_marker(&isx_state::backup::record::export(&entries).unwrap().0));
    assert!(app.refusal_to_erase("us-1").contains("it has parked messages"));
    app.hold(
        "us-1",
        "eu-1",
        ActivityAction::Drop {
            session: sent.session,
            number: sent.number,
        },
    );
    app.cluster.run(100);
    app.erase("us-1");
    let (marked, served) = app.read_all(&["eu-1", "us-1"], Role::Admin, |_| ());
    assert!(marked.is_empty() && served > 20, "{served}: {marked:?}");

    app.cluster.run(800);
    assert_eq!(app.marked_kinds(), [].into());

    let Response::Backup(answer) = app.cluster.ask(
        1,
        isx_state::backup::directory_step(DirectoryStep::Erasures { skip: 0 }),
    ) else {
        panic!()
    };
    assert!(
        matches!(*answer, BackupResponse::Erasures(all) if all.len() == 1 && all[0].digest == isx_state::erasure::digest("campaign", "us-1"))
    );
}

#[test]
fn an_erasure_names_the_messages_that_other_entities_hold() {
    let mut app = App::with_history();
    app.commit("us-1", message("eu-1", "add"));
    app.cluster.run(100);
    assert!(
        app.refusal_to_erase("us-1")
            .contains("a message from it waits in the inbox of campaign/eu-1")
    );
    assert!(app.refusal_to_erase("eu-1").contains("it has messages in its inbox"));
    app.handle(done(json!({})));
    app.commit("eu-1", message("us-1", "add"));
    app.cluster.run(100);
    app.handle(Outcome::Refused("no".into()));
    app.cluster.run(100);
    assert!(
        app.refusal_to_erase("us-1")
            .contains("a message to it is parked at campaign/eu-1")
    );
}

#[test]
fn an_index_has_no_stream() {
    let mut app = App::with_history();
    let mut watches = all_requests().into_iter().filter(Request::is_watch);
    let mut watch = watches.next().unwrap();
    aim(&mut watch, "campaign.by-text", "");
    assert!(
        matches!(app.cluster.ask(1, watch), Response::Error(error) if error.text.contains("watch campaign instead"))
    );
}

#[test]
fn no_read_shows_a_marker_that_was_sent_outside_the_scope() {
    let mut app = App::with_history();
    app.commit("us-1", json!({"put": {"text": MARKER}}));
    app.commit("eu-1", message("us-1", "count"));
    app.commit("eu-1", message(&format!("us-{MARKER}"), "count"));
    app.commit("eu-1", message("us-1", "add"));
    app.cluster.run(100);
    app.handle(Outcome::Refused("no".into()));
    app.cluster.run(100);
    assert!(app.read_all(&["eu-1", "eu-"], Role::Admin, |_| ()).0.len() >= 3);

    app.cluster.limit_user(&["campaign/eu-"]);
    let scope = ["campaign/eu-".parse().unwrap()].into_iter().collect();
    let (marked, served) = app.read_all(&["eu-1", "eu-", "us-1", ""], Role::Writer, |response| {
        crate::redact(&scope, response)
    });
    assert!(marked.is_empty() && served > 20, "{served}: {marked:?}");
}
