//! Shards that are too large or too busy are cut.
use super::{AskedKind, Asks, Conductor, RETRY_AFTER, SAMPLES_MIN, SPLIT_AGAIN_AFTER, SPLIT_PAGE, Seen, Splitting};
use isx_placement::plan::SplitBy;
use isx_placement::view::ClusterView;
use isx_protocol::id::{OpId, RequestId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::op::OpState;
use isx_protocol::request::{ListContent, Request, Response};
use isx_protocol::shard_map::ShardMap;
use isx_state::time::Time;

impl Conductor {
    pub(super) fn tend_splits(&mut self, see: &Seen<'_>, out: &mut Asks) {
        let shards: Vec<ShardId> = self.splitting.keys().copied().collect();
        let is_stopped = |op: OpId| {
            see.directory
                .ledger
                .ops
                .get(&op)
                .is_none_or(|op| op.state != OpState::Running)
        };
        for shard in shards {
            if self.is_asked(shard) {
                continue;
            }
            if self
                .splitting
                .get(&shard)
                .and_then(|splitting| splitting.op)
                .is_some_and(is_stopped)
            {
                self.splitting.remove(&shard);
            }
            let now_epoch = see.map.shard(shard).map(|known| (known.epoch, known.range.clone()));
            let Some(splitting) = self.splitting.get(&shard) else {
                continue;
            };
            let Some((epoch, range)) = now_epoch.filter(|(epoch, _)| *epoch == splitting.epoch) else {
                // Done, or something else happened to it.
                self.splitting.remove(&shard);
                continue;
            };
            let id = RequestId(u128::from(shard.0) << 64 | u128::from(epoch.0));
            let request = match (&splitting.at, splitting.child) {
                (None, _) if splitting.by_load => Request::Samples { shard },
                (None, _) => Request::List {
                    from: splitting.from.clone(),
                    to: range.end,
                    limit: SPLIT_PAGE,
                    content: ListContent::Keys,
                },
                (Some(_), None) => Request::AllocateIds { count: 1, id },
                (Some(at), Some(child)) => Request::SplitShard {
                    shard,
                    epoch,
                    at: at.clone(),
                    child,
                    id,
                },
            };
            self.ask(see.now(), shard, AskedKind::Split, request, out);
        }
    }

    /// A shard is too large or too busy: where to cut it is looked for, unless that was tried a moment ago.
    pub(super) fn look_for_cut(&mut self, see: &Seen<'_>, shard: ShardId, view: &ClusterView, by: SplitBy) {
        let now = see.now();
        let tried = self.split_tried.get(&shard);
        let was_tried = tried.is_some_and(|&at| now.since(at) < SPLIT_AGAIN_AFTER);
        let Some(known) = see.map.shard(shard) else { return };
        if was_tried || self.splitting.contains_key(&shard) {
            return;
        }
        self.split_tried.insert(shard, now);
        let seen = view.shards.iter().find(|seen| seen.id == shard);
        let splitting = Splitting {
            op: None,
            epoch: known.epoch,
            entities: seen.map_or(0, |seen| seen.entities),
            counted: 0,
            from: known.range.start.clone(),
            at: None,
            child: None,
            by_load: by == SplitBy::Load,
        };
        self.splitting.insert(shard, splitting);
    }

    /// A shard is to be cut at a key that is known.
    pub(super) fn begin_cut(&mut self, see: &Seen<'_>, op: OpId, shard: ShardId, at: Position) {
        let rests = self.had_trouble(shard, RETRY_AFTER, see.now());
        let Some(known) = see.map.shard(shard).filter(|_| !rests) else {
            return;
        };
        let (epoch, from) = (known.epoch, known.range.start.clone());
        self.splitting.entry(shard).or_insert(Splitting {
            op: Some(op),
            epoch,
            entities: 0,
            counted: 0,
            from,
            at: Some(at),
            child: None,
            by_load: false,
        });
    }

    pub(super) fn split_answered(&mut self, now: Time, map: &mut ShardMap, shard: ShardId, response: Response) {
        let start = map.shard(shard).map(|shard| shard.range.start.clone());
        let order = map.shard(shard).map(|shard| shard.range.order()).unwrap_or_default();
        let Some(splitting) = self.splitting.get_mut(&shard) else {
            return;
        };
        match response {
            Response::Listed { items, next } => {
                splitting.counted += items.len() as u64;
                let half = (splitting.entities / 2).max(1);
                let service = splitting.from.parts().0.to_owned();
                let middle = items
                    .len()
                    .saturating_sub(1 + splitting.counted.saturating_sub(half) as usize);
                match (splitting.counted >= half || next.is_none(), items.get(middle), next) {
                    (true, Some(item), _) => {
                        let at = order.cut(&service, &order.cut_before(&item.key));
                        if start.is_some_and(|start| at > start) {
                            splitting.at = Some(at);
                        } else {
                            self.splitting.remove(&shard);
                        }
                    }
                    (false, _, Some(next)) => splitting.from = next,
                    _ => {
                        self.splitting.remove(&shard);
                    }
                }
            }
            Response::Samples(keys) => {
                splitting.by_load = false;
                let service = splitting.from.parts().0.to_owned();
                let first = keys.first().cloned();
                // The half of the requests is before it; one key that has more than half is cut off on its right.
                let middle = keys.get(keys.len() / 2).filter(|_| keys.len() >= SAMPLES_MIN);
                let cut =
                    middle.and_then(|middle| keys.iter().find(|key| *key >= middle && Some(*key) != first.as_ref()));
                splitting.at = cut
                    .map(|key| order.cut(&service, key))
                    .filter(|at| start.is_some_and(|start| *at > start));
            }
            Response::Ids { first } => splitting.child = Some(ShardId(first)),
            Response::Split { left, right } => {
                map.learn_shard(&left);
                map.learn_shard(&right);
                self.splitting.remove(&shard);
                self.trouble.remove(&shard);
            }
            Response::Error(error) => {
                self.splitting.remove(&shard);
                self.note_trouble(now, shard, error);
            }
            _ => {
                self.splitting.remove(&shard);
            }
        }
    }
}
