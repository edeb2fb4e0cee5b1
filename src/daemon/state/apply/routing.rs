//! Adds to an answer what only the answering node knows. None of it reaches the rows.
use crate::command::Command;
use crate::history::HistoryCommand;
use crate::shape::split;
use isx_protocol::backup::BackupResponse;
use isx_protocol::codec;
use isx_protocol::erasure::{Cursor, Step, Walk};
use isx_protocol::error::Code;
use isx_protocol::history::wire::HistoryResponse;
use isx_protocol::id::NodeId;
use isx_protocol::parcel::Receipt;
use isx_protocol::request::{Response, RouteHint};
use isx_protocol::shard_map::{ShardDescriptor, ShardMap};

/// An answer, with a correction of the asker's map.
pub type Answer = (Response, Option<Box<RouteHint>>);

/// The answering node, after an entry.
pub struct Routing<'a> {
    pub node: NodeId,
    pub map: &'a ShardMap,
    pub shard: &'a ShardDescriptor,
    /// The term and index of the entry before.
    pub position: (u64, u64),
}

impl Routing<'_> {
    /// Completes apply's answer to `command`.
    pub fn complete(&self, command: &Command, mut response: Response) -> Answer {
        let mut hint = None;
        match (command, &mut response) {
            (_, Response::Error(error))
                if error.code == Code::StaleRoute
                    && let Some(write) = command.as_write() =>
            {
                let position = self.shard.range.order().position(&write.service, &write.key);
                hint = RouteHint::find(self.map, &position);
            }
            (Command::History(HistoryCommand::Erasure { entity, cursor, .. }), Response::Error(error))
                if error.code == Code::StaleRoute =>
            {
                let position = match &cursor.step {
                    Step::Check(Walk::At(position)) | Step::Blank(Walk::At(position)) => position,
                    _ => entity,
                };
                hint = RouteHint::find(self.map, position);
            }
            (Command::History(HistoryCommand::Erasure { .. }), Response::Retained(answer)) => {
                if let HistoryResponse::Erased { resume, .. } = &mut **answer {
                    let next = resume.take().and_then(|bytes| codec::decode::<Cursor>(&bytes).ok());
                    *resume = next.and_then(|next| next.advance(self.map)).as_ref().map(codec::encode);
                }
            }
            (Command::Deliver(parcels), Response::Receipts(receipts)) => {
                for (parcel, (_, receipt)) in parcels.iter().zip(receipts) {
                    if let Receipt::Elsewhere(hint) = receipt {
                        *hint = RouteHint::find(self.map, &parcel.to);
                    }
                }
            }
            // Apply refuses a repeated split, because the shard does not remember its right half.
            (Command::Split { at, child, .. }, Response::Error(_)) => {
                response = split::done(self.shard, at, *child, self.map).unwrap_or(response);
            }
            (_, Response::Backup(answer)) => {
                if let BackupResponse::Shard(state) = &mut **answer {
                    (state.node, state.position) = (self.node, self.position);
                }
            }
            _ => {}
        }
        (response, hint)
    }
}
