//! Waits until all messages have arrived, and reads the entities as their leaders store them.
use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{Event, World};
use crate::check::{Ledger, Name, Property, Violation, rows_left};
use crate::client::{CHILDREN, Client, Hedged, Mode, RARE_CHILDREN, about};

use isx_protocol::activity::ActivityAction;
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::key::{Position, RowKind, split_partner_rest, split_row_key};
use isx_protocol::request::{Change, Condition, Write};
use isx_state::entity::messages::message::split_parked_rest;
use isx_state::entity::write::machine::read;
use isx_state::rows::State;
use isx_state::time::Span;
use isx_store::Store;

/// Longest time from the end of all trouble to empty outboxes: the longest pause between two attempts, with room for the
/// rest.
pub(super) const DRAIN: Span = Span::secs(60);
/// How often what is parked is looked through in the end.
const MENDS: usize = 8;

impl World {
    /// Everything that was refused is parked, once; what it was refused for goes away, and it is sent again; what is refused
    /// even then is given up. Nothing is parked in the end.
    pub(super) fn mend_parked(&mut self, operator: usize) -> Result<(), Violation> {
        if !self.stage.parks {
            return Ok(());
        }
        for round in 0..MENDS {
            self.run_until(Property::Drain, DRAIN, |world| world.judges.mail.missing())?;
            self.run_until(Property::Whole, Span::secs(10), |world| {
                world.judges.parking.unseen(|entity| world.place_of(entity))
            })?;
            let parked = self.judges.parking.open();
            if parked.is_empty() && round > 0 {
                return Ok(());
            }
            let mut writes = VecDeque::new();
            let children = CHILDREN.iter().chain(&RARE_CHILDREN).filter(|_| round == 0);
            writes.extend(children.map(|key| Write {
                service: "profile".to_owned(),
                key: (*key).to_owned(),
                id: RequestId::default(),
                condition: Condition::Always,
                change: Change::Patch(r#"{"locked":false}"#.into()),
            }));
            writes.extend(parked.iter().map(|(from, to, session, number)| {
                let (session, number) = (*session, *number);
                let action = match round {
                    0 | 1 => ActivityAction::SendAgain { session, number },
                    _ => ActivityAction::Drop { session, number },
                };
                about(from, to, action)
            }));
            self.tell(operator, Mode::Mend(writes));
            self.run_until(Property::Back, Span::secs(120), |world| {
                (!world.clients[operator].is_quiet()).then(|| String::from("the operator is busy"))
            })?;
        }
        let text = format!("{:?} are parked, and can't be given up", self.judges.parking.open());
        Err(Violation::new(Property::Whole, text))
    }

    /// L2 DRAIN: everything is applied, and no row tells of it any more. Then everything comes once more, and changes
    /// nothing; and again when all nodes have been down for an hour.
    pub(super) fn drain_mail(&mut self) -> Result<(), Violation> {
        for client in &self.clients {
            for (from, sent) in &client.sent {
                self.judges.mail.told(from, sent)?;
            }
        }
        self.run_until_drained(Property::Drain, DRAIN, World::mail_left)?;
        self.repeat_mail()?;
        if self.seed.is_multiple_of(8) {
            for machine in 0..self.machines.len() {
                self.crash(machine, true);
                self.schedule.after(Span::secs(3_600), Event::Start { machine });
            }
            self.run_to(self.schedule.now() + Span::secs(3_605))?;
            self.repeat_mail()?;
        }
        Ok(())
    }

    /// Like `run_until`. A refused message stays parked until an operator decides, so one gives up each that appears.
    pub(super) fn run_until_drained(
        &mut self,
        property: Property,
        span: Span,
        lacks: impl Fn(&World) -> Option<String>,
    ) -> Result<(), Violation> {
        let (operator, until) = (self.janitor + 1, self.schedule.now() + span);
        loop {
            let is_over = self.schedule.now() >= until;
            let left = if is_over {
                Span(0)
            } else {
                until.since(self.schedule.now())
            };
            self.run_until(property, left, |world| {
                lacks(world).filter(|_| is_over || world.parked_rows().is_empty())
            })?;
            let drop = |(from, to, session, number): Name| about(&from, &to, ActivityAction::Drop { session, number });
            let drops = VecDeque::from_iter(self.parked_rows().into_iter().map(drop));
            if drops.is_empty() {
                return Ok(());
            }
            let began = self.schedule.now();
            self.tell(operator, Mode::Mend(drops));
            self.run_until(Property::Back, Span::secs(120), |world| {
                (!world.clients[operator].is_quiet()).then(|| String::from("the operator is busy"))
            })?;
            self.run_to(self.schedule.now().max(began + Span::millis(200)))?;
        }
    }

    /// The parked messages in the rows of the running nodes.
    fn parked_rows(&self) -> BTreeSet<Name> {
        let mut names = BTreeSet::new();
        for process in self.machines.iter().filter_map(|machine| machine.process.as_ref()) {
            for replica in process
                .node
                .replicas()
                .filter(|replica| replica.is_leader() && replica.shard.id.0 != 0)
            {
                let range = &replica.shard.range;
                let _ = process.store.scan(&range.start.0, &range.end.0, &mut |row, _| {
                    if let Some((from, kind, rest)) = split_row_key(row)
                        && kind == RowKind::Parked as u8
                        && let Some((to, name)) = split_partner_rest(&rest)
                        && let Some((session, number)) = split_parked_rest(&name)
                    {
                        names.insert((from.name(), to, session, number));
                    }
                    ControlFlow::Continue(())
                });
            }
        }
        names
    }

    /// A message that is not applied, or a row of a pair that has nothing more to say to each other.
    pub(super) fn mail_left(&self) -> Option<String> {
        let missing = self.judges.mail.missing().or_else(|| self.judges.ledger.open());
        missing.or_else(|| rows_left(self.living()))
    }

    /// S3 LEDGER: rows of holders that have just decided something.
    pub(super) fn audit(&mut self) -> Result<(), Violation> {
        while let Some((machine, holder)) = self.to_audit.pop_first() {
            let Some(process) = &self.machines[machine].process else {
                continue;
            };
            let mut replicas = process.node.replicas();
            if let Some(replica) =
                replicas.find(|replica| replica.is_initialized() && replica.shard.range.contains(&holder))
            {
                Ledger::check_rows(&replica.order().place(holder), &process.store)?;
            }
        }
        Ok(())
    }

    /// S3 LEDGER, when all is over.
    pub(super) fn check_ledger(&self) -> Result<(), Violation> {
        if self.stage.is_bank {
            return crate::check::judge_bank(|entity| self.place_of(entity));
        }
        self.judges.ledger.check_ended(|entity| self.place_of(entity))
    }

    /// S4 WHOLE of combined objects, when all is over.
    pub(super) fn check_families(&self) -> Result<(), Violation> {
        if !self.stage.has_families {
            return Ok(());
        }
        let wanted = self.clients.iter().flat_map(|client| &client.combined);
        self.judges
            .family
            .check(wanted, &self.stage.schemas, |entity| self.place_of(entity))
    }

    /// Whether every shard's log has the schemas that clients have given the cluster.
    pub(super) fn schemas_are_in_effect(&self) -> bool {
        let is_known = |shard: ShardId| {
            let nodes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
            let mut copies = nodes.flat_map(|process| process.node.replicas());
            copies.any(|copy| copy.shard.id == shard && copy.schema.revision > 0)
        };
        let is_judged = |service: &str| self.stage.schemas.iter().any(|(known, _)| known == service);
        let shards = self.judges.cover.shards().filter(|shard| shard.id.0 != 0);
        let mut shards = shards.filter(|shard| is_judged(shard.range.service())).peekable();
        shards.peek().is_some() && shards.all(|shard| is_known(shard.id))
    }

    /// The document as the nodes have it.
    pub(super) fn document_of(&self, entity: &Position) -> Option<Bytes> {
        let (place, state) = self.place_of(entity)?;
        read(&place, state).ok()?.map(|entity| entity.document)
    }

    /// An entity's place, and the rows that it lies among.
    fn place_of(&self, entity: &Position) -> Option<(Position, &dyn State)> {
        let shard = self
            .judges
            .cover
            .shards()
            .find(|shard| shard.range.service() == entity.parts().0);
        let order = shard.map(|shard| shard.range.order()).unwrap_or_default();
        Some((order.place(entity.clone()), self.store_of(entity)?))
    }

    /// The rows of the node that leads the entity's shard. While the leadership moves: of the whole replica that is furthest along.
    pub(super) fn store_of(&self, entity: &Position) -> Option<&Store> {
        let holders = self
            .machines
            .iter()
            .flat_map(|machine| &machine.process)
            .filter_map(|process| {
                let replica = process
                    .node
                    .replicas()
                    .find(|replica| replica.shard.range.contains(entity))?;
                Some((
                    (
                        replica.is_leader(),
                        !replica.is_written_off(),
                        replica.shard.epoch,
                        replica.applied(),
                    ),
                    &process.store,
                ))
            });
        holders.max_by_key(|(rank, _)| *rank).map(|(_, store)| store)
    }

    pub(super) fn all_hedged(&self) -> impl Iterator<Item = &Hedged> {
        self.clients.iter().flat_map(Client::hedged)
    }

    /// How many were done, not done, or may have been.
    pub(super) fn hedged(&self) -> [u64; 3] {
        let mut counts = [0; 3];
        for hedged in self.all_hedged() {
            counts[match hedged.happened() {
                Some(true) => 0,
                Some(false) => 1,
                None => 2,
            }] += 1;
        }
        counts
    }
}
