//! Passes the views of backups, and the requests about them, to the spool.
use isx_core::effect::RowChanges;
use isx_core::input::Input;
use isx_protocol::backup::NodeStep;
use isx_protocol::id::ShardId;
use isx_protocol::key::KeyRange;
use isx_protocol::request::Request;
use isx_state::rows::StateError;

use super::{Driver, INTERNAL, Report, Session};
use crate::shell::spool::{Job, Rows};

impl Driver {
    pub(super) fn keep_view(
        &mut self,
        cut: u64,
        (shard, view): (ShardId, ShardId),
        range: &KeyRange,
        changes: RowChanges,
    ) {
        let shared = self.shared.clone();
        let rows: Rows = match self.store.snapshot(range) {
            // A damaged replica is replaced, so that a later cut can succeed.
            Ok(rows) => Box::new(changes.over(rows).inspect(move |row| {
                if let Err(StateError::Checksum { key }) = row {
                    shared.inbox.push(Report::Input(Input::Damaged {
                        shard,
                        row: key.clone(),
                    }));
                }
            })),
            Err(error) => Box::new(std::iter::once(Err(error))),
        };
        self.shared.spool.send(cut, Job::Keep(view, rows));
    }

    /// Returns false if the core is to answer: it refuses callers without the right, and ends the holds of a released cut.
    pub(super) fn spool_answers(&mut self, session: &Session, (tag, bytes): (u64, u32), request: &Request) -> bool {
        let &Request::BackupNode { cut, step } = request else {
            return false;
        };
        if self.node.authorize(&session.principal, request).is_err() {
            return false;
        }
        // Each lane has its own holds, and its own record of the running backup.
        for lane in self
            .shared
            .lanes
            .others()
            .filter(|_| !matches!(step, NodeStep::Read { .. }))
        {
            lane.inbox.push(Report::Input(Input::Asked {
                session: INTERNAL,
                tag: 0,
                timeout_ms: 1_000,
                principal: session.principal.clone(),
                request: request.clone(),
                bytes: 0,
            }));
        }
        let (shared, session, answers) = (self.shared.clone(), session.id, step != NodeStep::Release);
        let answer = move |response| {
            if answers {
                shared
                    .inbox
                    .push(Report::Spooled(session, tag, bytes, Box::new(response)));
            }
        };
        self.shared.spool.send(cut, Job::Step(step, Box::new(answer)));
        answers
    }
}
