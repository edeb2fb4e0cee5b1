//! serde adapters for the types of the `raft` crate: `#[serde(with = "raft_codec")]`.
//!
//! Those types are generated from protobuf, but isx sends and stores them as postcard. The order of the fields and variants below is
//! the format. protobuf's parser, which has no bound on recursion, is never called.
use bytes::Bytes;
use protobuf::{CachedSize, RepeatedField, SingularPtrField, UnknownFields};
use raft::eraftpb;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A Raft type, or a collection of them, with an encoding in isx's formats.
pub trait RaftType: Sized {
    /// See [`Serialize::serialize`].
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error>;
    /// See [`Deserialize::deserialize`].
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error>;
}

/// Serializes a field.
pub fn serialize<T: RaftType, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    value.write(to)
}

/// Deserializes a field.
pub fn deserialize<'de, T: RaftType, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    T::read(from)
}

/// Gives serde's traits to a Raft value that is not a field.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
#[non_exhaustive]
pub struct Adapter<T: RaftType>(#[serde(with = "self")] T);

impl<T: RaftType> Adapter<T> {
    /// Returns the decoded value.
    pub fn into_inner(self) -> T {
        self.0
    }
}

/// Makes a Raft value serializable without copying it.
pub fn borrowed<T: RaftType>(value: &T) -> impl Serialize {
    struct Borrowed<'a, T>(&'a T);
    impl<T: RaftType> Serialize for Borrowed<'_, T> {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            self.0.write(to)
        }
    }
    Borrowed(value)
}

/// Encodes the data of a membership entry. The empty change, which leaves a joint configuration, has no bytes.
pub fn encode_conf_change(change: &eraftpb::ConfChangeV2) -> Bytes {
    match *change == eraftpb::ConfChangeV2::default() {
        true => Bytes::new(),
        false => crate::codec::encode(&borrowed(change)),
    }
}

/// Decodes the data of a membership entry. Anything but one whole change is the empty change.
pub fn decode_conf_change(data: &[u8]) -> eraftpb::ConfChangeV2 {
    match postcard::take_from_bytes(data) {
        Ok((Adapter(change), [])) => change,
        _ => eraftpb::ConfChangeV2::default(),
    }
}

macro_rules! adapt {
    ($remote:literal, enum $name:ident { $($variants:tt)* }) => {
        #[derive(Serialize, Deserialize)]
        #[serde(remote = $remote)]
        #[allow(clippy::enum_variant_names, reason = "they are raft's names")]
        enum $name { $($variants)* }
        adapt!($name);
    };
    ($remote:literal, struct $name:ident { $($fields:tt)* }) => {
        #[derive(Serialize, Deserialize)]
        #[serde(remote = $remote)]
        struct $name {
            $($fields)*
            #[serde(skip)]
            unknown_fields: UnknownFields,
            #[serde(skip)]
            cached_size: CachedSize,
        }
        adapt!($name);
    };
    ($name:ident) => {
        impl RaftType for eraftpb::$name {
            fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                $name::serialize(self, to)
            }
            fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                $name::deserialize(from)
            }
        }
    };
}

adapt! { "eraftpb::EntryType", enum EntryType {
    EntryNormal,
    EntryConfChange,
    EntryConfChangeV2,
}}

adapt! { "eraftpb::MessageType", enum MessageType {
    MsgHup,
    MsgBeat,
    MsgPropose,
    MsgAppend,
    MsgAppendResponse,
    MsgRequestVote,
    MsgRequestVoteResponse,
    MsgSnapshot,
    MsgHeartbeat,
    MsgHeartbeatResponse,
    MsgUnreachable,
    MsgSnapStatus,
    MsgCheckQuorum,
    MsgTransferLeader,
    MsgTimeoutNow,
    MsgReadIndex,
    MsgReadIndexResp,
    MsgRequestPreVote,
    MsgRequestPreVoteResponse,
}}

adapt! { "eraftpb::ConfChangeType", enum ConfChangeType {
    AddNode,
    RemoveNode,
    AddLearnerNode,
}}

adapt! { "eraftpb::ConfChangeTransition", enum ConfChangeTransition {
    Auto,
    Implicit,
    Explicit,
}}

adapt! { "eraftpb::Entry", struct Entry {
    #[serde(with = "self")]
    entry_type: eraftpb::EntryType,
    term: u64,
    index: u64,
    data: Bytes,
    context: Bytes,
    #[serde(skip)]
    sync_log: bool,
}}

adapt! { "eraftpb::HardState", struct HardState {
    term: u64,
    vote: u64,
    commit: u64,
}}

adapt! { "eraftpb::ConfState", struct ConfState {
    voters: Vec<u64>,
    learners: Vec<u64>,
    voters_outgoing: Vec<u64>,
    learners_next: Vec<u64>,
    auto_leave: bool,
}}

adapt! { "eraftpb::SnapshotMetadata", struct SnapshotMetadata {
    #[serde(with = "required")]
    conf_state: SingularPtrField<eraftpb::ConfState>,
    index: u64,
    term: u64,
}}

adapt! { "eraftpb::Snapshot", struct Snapshot {
    data: Bytes,
    #[serde(with = "required")]
    metadata: SingularPtrField<eraftpb::SnapshotMetadata>,
}}

adapt! { "eraftpb::Message", struct Message {
    #[serde(with = "self")]
    msg_type: eraftpb::MessageType,
    to: u64,
    from: u64,
    term: u64,
    log_term: u64,
    index: u64,
    #[serde(with = "self")]
    entries: RepeatedField<eraftpb::Entry>,
    commit: u64,
    commit_term: u64,
    #[serde(with = "self")]
    snapshot: SingularPtrField<eraftpb::Snapshot>,
    request_snapshot: u64,
    reject: bool,
    reject_hint: u64,
    context: Bytes,
    deprecated_priority: u64,
    priority: i64,
}}

adapt! { "eraftpb::ConfChangeSingle", struct ConfChangeSingle {
    #[serde(with = "self")]
    change_type: eraftpb::ConfChangeType,
    node_id: u64,
}}

adapt! { "eraftpb::ConfChangeV2", struct ConfChangeV2 {
    #[serde(with = "self")]
    transition: eraftpb::ConfChangeTransition,
    #[serde(with = "self")]
    changes: RepeatedField<eraftpb::ConfChangeSingle>,
    context: Bytes,
}}

impl<T: RaftType> RaftType for Vec<T> {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.iter().map(borrowed))
    }
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Vec::deserialize(from)?.into_iter().map(Adapter::into_inner).collect())
    }
}

impl<T: RaftType> RaftType for RepeatedField<T> {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.iter().map(borrowed))
    }
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Vec::read(from).map(Self::from_vec)
    }
}

impl<T: RaftType> RaftType for Option<T> {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.as_ref().map(borrowed).serialize(to)
    }
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Option::deserialize(from)?.map(Adapter::into_inner))
    }
}

impl<T: RaftType> RaftType for SingularPtrField<T> {
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.as_ref().map(borrowed).serialize(to)
    }
    fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Option::read(from).map(Self::from_option)
    }
}

/// For a field that is optional in protobuf and always present in isx's formats.
mod required {
    use super::{Deserializer, RaftType, Serializer, SingularPtrField};

    pub fn serialize<T: RaftType + Default, S: Serializer>(
        field: &SingularPtrField<T>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        field.as_ref().unwrap_or(&T::default()).write(to)
    }

    pub fn deserialize<'de, T: RaftType, D: Deserializer<'de>>(from: D) -> Result<SingularPtrField<T>, D::Error> {
        T::read(from).map(SingularPtrField::some)
    }
}
