//! The end of the service that comes and goes: nothing of it is left anywhere, and its name may be used again.
use super::World;
use super::ending::BACK;
use crate::check::{Property, Violation, remains};
use crate::client::{Mode, VISITED};
use isx_protocol::id::RequestId;
use isx_protocol::op::NodeChange;
use isx_protocol::request::Request;
use isx_state::time::Span;

impl World {
    /// Ends the service that comes and goes for good, looks for what is left of it, and has it once more.
    pub(super) fn end_visits(&mut self) -> Result<(), Violation> {
        let Some(operator) = self.visitors.clone().last() else {
            return Ok(());
        };
        let visitors = self.visitors.start..operator;
        visitors.clone().for_each(|client| self.tell(client, Mode::VisitOut));
        let is_busy = |world: &World| !world.clients[operator].is_quiet();
        // A map that has not heard of the last creation would pass for one behind the drop.
        self.tell(operator, Mode::Quiet);
        self.run_until(Property::Back, BACK, |world| {
            is_busy(world).then(|| String::from("the operator is busy"))
        })?;
        self.run_to(self.schedule.now() + Span::secs(1))?;
        // An operation that needs a replica on a drained node waits, and blocks the drop.
        for node in Vec::from_iter(self.living().map(|machine| machine.id)) {
            self.look(&Request::ChangeNode {
                node,
                change: NodeChange::Undrain,
                id: RequestId(node.0.into()),
                dry_run: false,
            })?;
        }
        // A freeze blocks the drop until the directory's clock has passed its end, and clocks can be minutes apart.
        // A freeze that has ended on every clock stays, and must not block it.
        let clocks = self.living().map(|machine| machine.clock.read(self.schedule.now()));
        let slowest = clocks.map(|clock| clock.wall_ms).min().unwrap_or_default();
        let frozen = self
            .judges
            .cover
            .shards()
            .filter(|shard| shard.range.service() == VISITED && shard.is_frozen(slowest));
        for shard in Vec::from_iter(frozen.map(|shard| shard.id)) {
            self.look(&Request::HoldShard {
                shard,
                for_ms: 0,
                id: RequestId(shard.0.into()),
                dry_run: false,
            })?;
        }
        self.tell(operator, Mode::DropOut);
        self.run_until_drained(Property::CatchUp, DROPPED, |world| {
            is_busy(world).then(|| format!("{VISITED} is not dropped: {}", world.clients[operator].in_the_way()))
        })?;
        visitors.clone().for_each(|client| self.tell(client, Mode::Quiet));
        self.run_until(Property::Back, Span::secs(30), |world| {
            let busy = visitors.clone().find(|&client| !world.clients[client].is_quiet())?;
            Some(format!("client {} is still at its last request", busy + 1))
        })?;
        self.run_until(Property::CatchUp, Span::secs(30), |world| {
            remains(VISITED, world.living(), &world.judges.cover, world.stage.rots)
        })?;
        self.tell(operator, Mode::ComeAgain);
        self.run_until(Property::Back, BACK, |world| {
            is_busy(world).then(|| format!("{VISITED} does not come again"))
        })
    }
}

/// Longest time until a service is gone, from when no client wants it any more: sessions of its entities are closed first.
const DROPPED: Span = Span::secs(60);
