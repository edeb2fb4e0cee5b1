//! The service that the cases use: its shard, its schema, and writes to its entity `x`.
use bytes::Bytes;

use super::replica::Replica;
use crate::command::{Command, WriteCommand};
use crate::entity::document::head::Head;
use crate::entity::document::subject::Subject;
use crate::history::HistoryCommand;
use crate::limits::HEAD_REQUESTS_MAX;
use crate::stored::empty_meta;
use isx_protocol::client_record::{RequestIds, marked_client};
use isx_protocol::id::{Epoch, NodeId, ReplicaId, RequestId, ShardId};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::request::{Change, Condition, Write};
use isx_protocol::schema::bundle::{Bundle, SchemaText};
use isx_protocol::shard_map::{ReplicaDescriptor, ReplicaRole, ShardDescriptor};
use isx_protocol::trace::TraceParent;

pub(super) const SCHEMA: &str = r#"
service = "shop"
fields.n = { type = "integer", default = 0 }
fields.tag = { type = "string", index = true }
fields.stock = { type = "integer", default = 10 }
pool.stock = {}
accept = [{ call = "count", from = "shop", ops = [{ op = "inc", path = "n", value = 1 }] }]
handler.work = { attempts = 2 }
"#;

/// After this time, an entity has forgotten its requests. Unit: ms.
pub(super) const FORGOTTEN_MS: u64 = 2 * isx_protocol::schema::RETRY_WINDOW_MS;

pub(super) fn at(key: &str) -> Position {
    Position::new("shop", key)
}

/// The only shard of a service, with voters on the nodes 1 to 3.
pub(super) fn descriptor(service: &str) -> ShardDescriptor {
    let voter = |id| ReplicaDescriptor {
        node: NodeId(id),
        id: ReplicaId(id),
        role: ReplicaRole::Voter,
    };
    ShardDescriptor {
        range: KeyRange::all_of(service),
        epoch: Epoch(1),
        replicas: (1..=3).map(voter).collect(),
        ..empty_meta(ShardId(1)).shard
    }
}

pub(super) fn schema_text(version: u64, revision: u64, text: &str) -> SchemaText {
    SchemaText {
        service: "shop".into(),
        version,
        revision,
        text: text.into(),
    }
}

pub(super) fn schema(revision: u64, text: &str) -> Command {
    let texts = vec![schema_text(revision, revision, text)];
    Command::Schema(Bundle { revision, texts })
}

pub(super) fn keep_history(setting: u64, keep_ms: u64) -> Command {
    Command::History(HistoryCommand::Set { setting, keep_ms })
}

/// A shard without entities or history.
pub(super) fn empty() -> Replica {
    Replica::new(descriptor("shop")).with(schema(1, SCHEMA))
}

/// A shard that has `x`. It keeps history, so that an attempt without any other effect still shows.
pub(super) fn shop() -> Replica {
    empty().with(keep_history(1, 86_400_000)).then(|r| r.put("{}"))
}

pub(super) fn request(id: RequestId, change: Change) -> Write {
    Write {
        service: "shop".into(),
        key: "x".into(),
        id,
        condition: Condition::Always,
        change,
    }
}

pub(super) fn command(write: Write, trace: Option<TraceParent>, has_chosen_id: bool, user: Option<&str>) -> Command {
    Command::Write(WriteCommand {
        write,
        trace,
        has_chosen_id,
        user: user.map(Into::into),
    })
}

pub(super) fn plain(write: Write) -> Command {
    command(write, None, false, None)
}

/// The ids of a client that has each answer before its next request.
pub(super) fn numbered_ids() -> impl Iterator<Item = RequestId> {
    let mut ids = RequestIds::new(marked_client(u64::MAX));
    std::iter::repeat_with(move || {
        let id = ids.begin(|| 0);
        ids.answered(id);
        id
    })
}

impl Replica {
    /// A write with a new id, which is not numbered.
    pub(super) fn writing(&self, change: Change) -> Command {
        plain(request(RequestId(u128::from(self.wall_ms) << 8), change))
    }

    pub(super) fn write(&mut self, change: Change) {
        self.run(self.writing(change));
    }

    pub(super) fn put(&mut self, document: &'static str) {
        self.write(Change::Put(document.into()));
    }

    /// Leaves a new `x`, whether or not there was one.
    pub(super) fn recreate(&mut self) {
        self.send(self.writing(Change::Delete));
        self.put(r#"{"n":100}"#);
    }

    /// Pushes all requests out of the head row, with refused writes of the client of [`numbered_ids`]. They make no version.
    pub(super) fn displace_requests(&mut self) {
        for id in numbered_ids().skip(1).take(HEAD_REQUESTS_MAX + 1) {
            let mut write = request(id, Change::Delete);
            write.condition = Condition::IfVersion(u64::MAX);
            self.send(plain(write));
        }
    }

    pub(super) fn head(&self) -> Head {
        Subject::load_to_read(at("x"), self.state.floors(), &self.rows)
            .unwrap()
            .head
    }

    pub(super) fn document(&self) -> Bytes {
        self.head().document
    }
}
