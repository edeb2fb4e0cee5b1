//! The bytes of a [`Command`] in the log. A released row of the table never changes or moves, and a new one goes at its end.
//!
//! A row in brackets is one form of [`WriteCommand`]. A write takes the oldest form that holds all its fields. To give it another
//! field, append a form that has it, and set the field only at the level that added it.
use std::borrow::Cow::{self, Borrowed};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Command, WriteCommand};
use crate::backup::load::CutRows;
use crate::directory::{DirectoryCommand, RequestDigest};
use crate::entity::messages::message::Acknowledgement;
use crate::entity::timers::{schedule::Tick, timer::Timer};
use crate::history::HistoryCommand;
use crate::journal::JournalCommand;
use isx_protocol::id::{Epoch, NodeId, ReplicaId, RequestId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::parcel::Parcel;
use isx_protocol::reclaim::Floors;
use isx_protocol::request::{ReplicaChange, Write};
use isx_protocol::schema::bundle::Bundle;
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::shard_map::ShardDescriptor;
use isx_protocol::trace::TraceParent;

/// Declares `Logged`, which borrows from a command that is encoded and owns one that is decoded.
macro_rules! logged {
    ($(
        $([$($form:tt)*])?
        $($name:ident $({ $($field:ident: $field_type:ty),* })? $(($($item:ident: $item_type:ty),*))?)?
    );*) => {
        #[derive(Serialize, Deserialize)]
        #[serde(rename = "Command")]
        enum Logged<'a> {
            $(
                $($($form)*,)?
                $($name $({ $($field: Cow<'a, $field_type>),* })? $(($(Cow<'a, $item_type>),*))?,)?
            )*
        }

        impl Serialize for Command {
            fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
                let logged = match self {
                    Self::Write(command) => Logged::of_write(command),
                    $($(Self::$name $({ $($field),* })? $(($($item),*))? => {
                        Logged::$name $({ $($field: Borrowed($field)),* })? $(($(Borrowed($item)),*))?
                    })?)*
                };
                logged.serialize(output)
            }
        }

        impl<'de> Deserialize<'de> for Command {
            fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
                Ok(match Logged::deserialize(input)? {
                    $($(Logged::$name $({ $($field),* })? $(($($item),*))? => {
                        Self::$name $({ $($field: $field.into_owned()),* })? $(($($item.into_owned()),*))?
                    })?)*
                    form => Self::Write(form.into_write()),
                })
            }
        }
    };
}

logged! {
    [Write(Cow<'a, Write>)];
    Split { epoch: Epoch, at: Position, child: ShardId, id: RequestId };
    ChangeReplicas { epoch: Epoch, changes: Vec<ReplicaChange>, id: RequestId };
    LeaveJoint;
    Seal { epoch: Epoch, into: ShardId, left_epoch: Epoch, id: RequestId };
    Merge { left_epoch: Epoch, right: Box<ShardDescriptor>, id: RequestId };
    Unseal { proof: Box<ShardDescriptor>, id: RequestId };
    Freeze { for_ms: u64, id: RequestId };
    BumpEpoch { epoch: Epoch, id: RequestId };
    Verify { by: NodeId, from: Bytes, rows: u32 };
    Quarantine { replica: ReplicaId };
    Schema(schema: Bundle);
    Directory(command: DirectoryCommand);
    Deliver(parcels: Vec<Parcel>);
    Acknowledge(all: Vec<Acknowledgement>);
    Due(timers: Vec<Timer>);
    [TracedWrite(Cow<'a, Write>, TraceParent)];
    Level(level: u32);
    [ChosenIdWrite(Cow<'a, Write>, Option<TraceParent>)];
    Legacy;
    Load { first: u64, rows: Vec<(Bytes, Bytes)> };
    Open(clock: ShardClock, floors: Floors);
    Reclaim { rows: Vec<Bytes>, deleted_before_ms: u64 };
    Close { epoch: Epoch, left_epoch: Epoch, place: u64 };
    Tick(ticks: Vec<Tick>);
    Journal(command: JournalCommand);
    ApplyCut(cut: Box<CutRows>);
    [UserWrite(UserWrite<'a>)];
    History(command: HistoryCommand);
    Requested(digest: RequestDigest, command: DirectoryCommand);
    SetRetired { epoch: Epoch, is_retired: bool };
    SetRelinking { revision: u64, is_relinking: bool };
    Job(batch: Box<isx_protocol::job::Batch>)
}

#[derive(Serialize, Deserialize)]
struct UserWrite<'a> {
    write: Cow<'a, Write>,
    trace: Option<TraceParent>,
    has_chosen_id: bool,
    user: Cow<'a, str>,
}

impl<'a> Logged<'a> {
    fn of_write(command: &'a WriteCommand) -> Self {
        let &WriteCommand {
            ref write,
            trace,
            has_chosen_id,
            ref user,
        } = command;
        let write = Borrowed(write);
        match (user, trace) {
            (Some(user), _) => Self::UserWrite(UserWrite {
                write,
                trace,
                has_chosen_id,
                user: user.into(),
            }),
            _ if has_chosen_id => Self::ChosenIdWrite(write, trace),
            (_, Some(trace)) => Self::TracedWrite(write, trace),
            (_, None) => Self::Write(write),
        }
    }

    fn into_write(self) -> WriteCommand {
        let (write, trace, has_chosen_id, user) = match self {
            Self::Write(write) => (write, None, false, None),
            Self::TracedWrite(write, trace) => (write, Some(trace), false, None),
            Self::ChosenIdWrite(write, trace) => (write, trace, true, None),
            Self::UserWrite(form) => (form.write, form.trace, form.has_chosen_id, Some(form.user.into())),
            _ => unreachable!("every other row is a command of its own"),
        };
        WriteCommand {
            write: write.into_owned(),
            trace,
            has_chosen_id,
            user,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::codec::{decode, encode};
    use isx_protocol::sample::Sampler;

    #[test]
    fn a_write_keeps_the_four_forms_of_release_0_3_0() {
        let write: Write = Sampler::new(1).value().unwrap();
        let trace: TraceParent = Sampler::new(2).value().unwrap();
        for (bytes, trace, has_chosen_id, user) in [
            (encode(&(0u8, &write)), None, false, None),
            (encode(&(16u8, &write, trace)), Some(trace), false, None),
            (encode(&(18u8, &write, Some(trace))), Some(trace), true, None),
            (
                encode(&(27u8, &write, Some(trace), true, "ada")),
                Some(trace),
                true,
                Some("ada"),
            ),
            (
                encode(&(27u8, &write, None::<TraceParent>, false, "")),
                None,
                false,
                Some(""),
            ),
        ] {
            let command = Command::Write(WriteCommand {
                write: write.clone(),
                trace,
                has_chosen_id,
                user: user.map(String::from),
            });
            assert_eq!(encode(&command), bytes);
            assert_eq!(decode(&bytes), Ok(command));
        }
    }
}
