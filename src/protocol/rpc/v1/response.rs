//! The frozen types of answers, and their conversion from the current ones.
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::activity::{ActivityItem, ActivityView, Body, BodyOf, PairView};
use crate::change::{self, Changed, Trace, Version};
use crate::error::{Class, Code, WireError};
use crate::id::{ClusterId, NodeId, ShardId};
use crate::key::Position;
use crate::op::{Op, OpView, Overlay, Settings};
use crate::operator::{self, PlacementRule, RouterSettings, ShardMarks, Told};
use crate::parcel::Receipt;
use crate::request::{self, Child, PeerStatus, RouteHint, Written};
use crate::schema::bundle::{SchemaRecord, SchemaText};
use crate::shard_map::{self, Dropped, Membership, ReplicaDescriptor, ServiceInfo, ShardDescriptor};
use crate::tentative::{LedgerPage, Operation};
use crate::verify::Verified;

/// A frame from a node to a client of protocol 1.
#[derive(Debug, Serialize, Deserialize)]
pub struct ResponseFrame {
    tag: u64,
    response: Response,
    hint: Option<Box<RouteHint>>,
}

impl ResponseFrame {
    /// The answer to [`super::Incoming::CreateToken`].
    pub fn token(tag: u64, token: String) -> Self {
        Self {
            tag,
            response: Response::Token { token },
            hint: None,
        }
    }
}

impl From<request::ResponseFrame> for ResponseFrame {
    fn from(frame: request::ResponseFrame) -> Self {
        Self {
            tag: frame.tag,
            response: frame.response.into(),
            hint: frame.hint,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
enum Response {
    Error(WireError),
    Entity(Option<Entity>),
    Written(Written),
    Listed {
        items: Vec<ListItem>,
        next: Option<Position>,
    },
    Request(Option<Written>),
    Operations(Vec<Operation>),
    Ledger(Box<LedgerPage>),
    Map(MapView),
    Status(Box<NodeStatus>),
    Ids {
        first: u64,
    },
    Split {
        left: Box<ShardDescriptor>,
        right: Box<ShardDescriptor>,
    },
    Shard(Box<ShardDescriptor>),
    Asked,
    Token {
        token: String,
    },
    Op(Box<Op>),
    Samples(Vec<String>),
    Told(Box<Told>),
    Ops(Vec<OpView>),
    Settings(Settings),
    Pair(Box<PairView>),
    Children(Vec<Child>),
    Schemas(Vec<SchemaRecord>),
    Joined(Box<Joined>),
    Registered(NodeInfo),
    Activities(Box<ActivityView>),
    ActivitiesListed {
        items: Vec<ActivityItem>,
        after: Option<(Position, Position)>,
        next: Option<Position>,
    },
    Receipts(Vec<(u32, Receipt)>),
    Verified(Box<Verified>),
    Changed(Box<Changed>),
    History(Box<History>),
}

impl From<request::Response> for Response {
    fn from(mut response: request::Response) -> Self {
        use request::Response as Current;
        replace_codes(&mut response);
        match response {
            Current::Error(error) => Self::Error(error),
            Current::Entity(entity) => Self::Entity(entity.map(From::from)),
            Current::Listed { items, next } => Self::Listed {
                items: each(items),
                next,
            },
            Current::Map(map) => Self::Map(map.into()),
            Current::Status(status) => Self::Status(boxed(status)),
            Current::Joined(joined) => Self::Joined(boxed(joined)),
            Current::Registered(node) => Self::Registered(node.into()),
            Current::History(history) => Self::History(boxed(history)),
            Current::Told(told)
                if matches!(
                    *told,
                    Told::Plan(_) | Told::Rules { .. } | Told::Batches(_) | Told::Marks(_)
                ) =>
            {
                Self::Told(told)
            }
            Current::Written(written) => Self::Written(written),
            Current::Request(written) => Self::Request(written),
            Current::Operations(operations) => Self::Operations(operations),
            Current::Ledger(page) => Self::Ledger(page),
            Current::Ids { first } => Self::Ids { first },
            Current::Split { left, right } => Self::Split { left, right },
            Current::Shard(shard) => Self::Shard(shard),
            Current::Asked => Self::Asked,
            Current::Op(op) => Self::Op(op),
            Current::Samples(keys) => Self::Samples(keys),
            Current::Ops(ops) => Self::Ops(ops),
            Current::Settings(settings) => Self::Settings(settings),
            Current::Pair(pair) => Self::Pair(pair),
            Current::Children(children) => Self::Children(children),
            Current::Schemas(schemas) => Self::Schemas(schemas),
            Current::Activities(view) => Self::Activities(view),
            Current::ActivitiesListed { items, after, next } => Self::ActivitiesListed { items, after, next },
            Current::Verified(verified) => Self::Verified(verified),
            Current::Changed(changed) => Self::Changed(changed),
            // No request of protocol 1 has such an answer.
            _ => Self::Error(WireError::new(
                Code::Internal,
                "protocol 1 cannot carry this answer: use a newer client",
            )),
        }
    }
}

fn replace_codes(response: &mut request::Response) {
    match response {
        request::Response::Error(error) => replace_code(&mut error.code),
        request::Response::Pair(pair) => {
            pair.outstanding.iter_mut().for_each(|(_, body)| replace_in_body(body));
            pair.rejections.iter_mut().for_each(|item| replace_code(&mut item.code));
        }
        request::Response::Activities(view) => {
            view.messages
                .iter_mut()
                .for_each(|item| replace_in_body(&mut item.body));
            view.rejections.iter_mut().for_each(|item| replace_code(&mut item.code));
            for parked in &mut view.parked {
                replace_code(&mut parked.code);
                replace_in_body(&mut parked.body);
            }
        }
        _ => {}
    }
}

fn replace_in_body(body: &mut Body) {
    *body = body.clone().for_clients();
    if let BodyOf::Refused { code, returned, .. } = body {
        returned.take_if(|body| {
            matches!(
                **body,
                BodyOf::Settlement(_)
                    | BodyOf::Reply { .. }
                    | BodyOf::Timer { .. }
                    | BodyOf::Ask { .. }
                    | BodyOf::Answer { .. }
            )
        });
        replace_code(code);
        if let Some(BodyOf::Refused { code, .. }) = returned.as_deref_mut() {
            replace_code(code);
        }
    }
}

/// Replaces a code that protocol 1 lacks with one of the same class.
fn replace_code(code: &mut Code) {
    *code = match code.class() {
        // Codes are ordered as on the wire.
        _ if *code <= Code::Internal => *code,
        _ if *code == Code::ShardOutboxFull => Code::OutboxFull,
        Class::Retry => Code::Busy,
        Class::Refused => Code::BadRequest,
        Class::Unknown => Code::OutcomeUnknown,
        Class::Corrupt => Code::Corrupt,
        Class::Bug => Code::Internal,
    };
}

fn each<A, B: From<A>>(items: Vec<A>) -> Vec<B> {
    items.into_iter().map(B::from).collect()
}

#[allow(clippy::boxed_local, reason = "the current types hold these values in boxes")]
fn boxed<A, B: From<A>>(value: Box<A>) -> Box<B> {
    Box::new((*value).into())
}

/// Declares structs that have some of the fields of a current one. `=>` names the function that converts a field.
macro_rules! frozen {
    ($($module:ident::$name:ident { $($field:ident: $type:ty $(=> $via:path)?,)* })*) => {$(
        #[derive(Debug, Serialize, Deserialize)]
        pub(super) struct $name {
            $($field: $type,)*
        }

        impl From<$module::$name> for $name {
            fn from(current: $module::$name) -> Self {
                Self { $($field: $($via)?(current.$field),)* }
            }
        }
    )*};
}

frozen! {
    request::Entity {
        version: u64,
        updated_ms: u64,
        expires_ms: Option<u64>,
        document: Bytes,
        schema: u64,
        aggregates: Vec<(String, i64)>,
    }
    request::ListItem {
        key: String,
        version: u64,
        updated_ms: u64,
        bytes: u32,
        document: Bytes,
    }
    change::History {
        versions: Vec<Version>,
        messages: Vec<Trace>,
    }
    shard_map::MapView {
        version: u64,
        shards: Vec<ShardDescriptor>,
        leaders: Vec<(ShardId, u64, NodeId)>,
        nodes: Vec<NodeInfo> => each,
        services: Vec<ServiceInfo>,
        dropped: Vec<(String, Dropped)>,
        schemas: Vec<SchemaText>,
        policy: Box<Policy> => boxed,
    }
    shard_map::NodeInfo {
        id: NodeId,
        name: String,
        address: String,
        zone: String,
        membership: Membership,
        store_id: u128,
        version: String,
        overlay: Overlay,
    }
    operator::Policy {
        router: RouterSettings,
        rules: BTreeMap<String, PlacementRule>,
        marks: BTreeMap<ShardId, ShardMarks>,
    }
    request::NodeStatus {
        node: NodeId,
        name: String,
        cluster: ClusterId,
        version: String,
        uptime_ms: u64,
        replicas: Vec<ReplicaStatus> => each,
        peers: Vec<PeerStatus>,
        directory_leader: Option<NodeId>,
        counters: Vec<(String, u64)>,
        store_bytes: u64,
        disk_free_bytes: u64,
        disk_total_bytes: u64,
        certificate_ends_ms: u64,
        findings: Vec<String>,
    }
    request::ReplicaStatus {
        shard: ShardDescriptor,
        replica: ReplicaDescriptor,
        state: String,
        term: u64,
        leader: Option<NodeId>,
        last_index: u64,
        committed: u64,
        applied: u64,
        entities: u64,
        bytes: u64,
        requests_per_s: u64,
        schema_revision: u64,
        matched: Vec<(NodeId, u64)>,
    }
    request::Joined {
        node: NodeInfo => From::from,
        cluster: ClusterId,
        certificate_pem: String,
        ca_pem: String,
        seeds: Vec<NodeInfo> => each,
    }
}

impl From<NodeInfo> for shard_map::NodeInfo {
    fn from(node: NodeInfo) -> Self {
        Self {
            id: node.id,
            name: node.name,
            address: node.address,
            zone: node.zone,
            membership: node.membership,
            store_id: node.store_id,
            version: node.version,
            overlay: node.overlay,
            key: None,
            signs: false,
        }
    }
}
