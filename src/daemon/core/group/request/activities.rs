//! What entities have to do with one another, for those who look.
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::serve::Reader;
use isx_protocol::activity::{
    ActivityFilter, ActivityItem, ActivityView, MessageView, ParkedView, PartnerView, SendView,
};
use isx_protocol::codec;
use isx_protocol::key::{
    Position, RowKind, partner_rest, row_key, split_partner_rest, split_row_key, work_key, work_start,
};
use isx_protocol::outcome::{ALL_CHILDREN, BROADCAST_SESSION};
use isx_protocol::request::{LIST_BYTES_MAX, Response};
use isx_state::budget::Budgeted;
use isx_state::entity::document::packing;
use isx_state::entity::messages::broadcast;
use isx_state::entity::messages::index_updates::PairRow;
use isx_state::entity::messages::message::{
    Parked, Partner, Rejections, Source, Tally, parked_row, partner_row, read_letter, read_recorded, read_row,
    rejections_row, source_row, split_parked_rest, tally_row,
};
use isx_state::rows::{State, StateError};

impl Reader<'_> {
    /// One entity's pairs in both directions.
    pub(super) fn activities(
        &self,
        entity: &Position,
        with: Option<&Position>,
        after: Option<&Position>,
        limit: u32,
    ) -> Result<ActivityView, StateError> {
        let state = self.rows;
        let limit = limit as usize;
        let tally: Tally = read_row(&tally_row(entity), state)?.unwrap_or_default();
        let rejections: Rejections = read_row(&rejections_row(entity), state)?.unwrap_or_default();
        let row = row_key(entity, RowKind::Head, &[]);
        let head = state.get(&row)?;
        let head = head
            .map(|head| packing::decode_head(&row, &head))
            .transpose()?
            .unwrap_or_default();
        let mut others: BTreeMap<Position, (Option<Partner>, Option<Source>)> = BTreeMap::new();
        // One other is looked up: an entity may have a hundred thousand.
        let rows = |kind, row: &dyn Fn(&Position) -> Bytes| match with {
            Some(with) => Ok(state
                .get(&row(with))?
                .map(|value| (with.clone(), value))
                .into_iter()
                .collect()),
            None => rows_about_others(kind, entity, limit + 1, after, state),
        };
        // No tally counts the updates of index entries.
        let mut updates = 0;
        for (other, value) in rows(RowKind::Partner, &|other| partner_row(entity, other))? {
            let PairRow { partner, pending } = PairRow::decode(&value)?;
            updates += pending.map_or(0, |_| partner.outstanding());
            others.entry(other).or_default().0 = Some(partner);
        }
        for (other, value) in rows(RowKind::Source, &|other| source_row(entity, other))? {
            others.entry(other).or_default().1 = Some(decoded(entity, &value)?);
        }
        let count = others.len();
        // What is told of a pair may take its oldest messages to be read.
        let for_views = Budgeted::new(state);
        let mut pairs = Vec::new();
        for (other, (partner, source)) in others.into_iter().take(limit) {
            if for_views.is_spent() {
                break;
            }
            let sends = partner.map(|partner| self.send_view(entity, &other, &partner, &for_views));
            pairs.push(PartnerView {
                with: other,
                sends: sends.transpose()?,
                had: source.map(|source| (source.session, source.last, source.version)),
            });
        }
        let has_more = pairs.len() < count;
        if let Some((to, (service, Some(ALL_CHILDREN)))) = with.map(|to| (to, to.parts()))
            && pairs.is_empty()
            && (tally.outstanding > 0 || broadcast::is_pending(entity, Some(service), state)?)
        {
            // A caller that waits for a broadcast sees a session without acknowledgements.
            let partner = Partner {
                session: BROADCAST_SESSION,
                next: 1,
                ..Partner::default()
            };
            pairs.push(PartnerView {
                with: to.clone(),
                sends: Some(self.send_view(entity, to, &partner, state)?),
                had: None,
            });
        }
        let next = pairs.last().filter(|_| has_more).map(|pair| pair.with.clone());
        let mut messages = Vec::new();
        if let (Some(with), Some(sends)) = (with, pairs.first().and_then(|pair| pair.sends.as_ref())) {
            let mut bytes = 0;
            for number in (sends.acked + 1..sends.next).take(limit) {
                let letter = read_letter(entity, with, number, state)?;
                let Some(letter) = letter.filter(|_| bytes < LIST_BYTES_MAX) else {
                    break;
                };
                bytes += letter.body.size();
                messages.push(MessageView {
                    number,
                    depth: letter.depth,
                    wall_ms: letter.wall_ms,
                    body: letter.body.unwrapped(),
                });
            }
        }
        let parked = match with {
            Some(with) => parked(entity, with, limit, state)?,
            None => Vec::new(),
        };
        Ok(ActivityView {
            outstanding: tally.outstanding + updates,
            sessions: head.sessions,
            closed: head.closed,
            pairs,
            next,
            rejections: rejections.0,
            messages,
            parked,
        })
    }

    /// What the entities of a shard send.
    pub(super) fn list_activities(
        &self,
        from: &Position,
        to: &Position,
        after: Option<&(Position, Position)>,
        filter: ActivityFilter,
        limit: u32,
    ) -> Result<Response, StateError> {
        let state = self.rows;
        let end = to.min(&self.replica.shard.range.end);
        let start = match after {
            Some((from, to)) => {
                let mut row = work_key(
                    &self.replica.order().place(from.clone()),
                    RowKind::Partner,
                    &partner_rest(to),
                )
                .to_vec();
                row.push(0);
                Bytes::from(row)
            }
            None => work_start(from),
        };
        let wanted = |partner: &Partner| filter.wants(partner.outstanding(), partner.is_parked(), partner.open);
        let (found, mut more) = sending(start, &work_start(end), limit as usize, &wanted, state)?;
        let count = found.len();
        // What is told of a pair may take its oldest messages to be read.
        let for_views = Budgeted::new(state);
        let mut items = Vec::with_capacity(count);
        for (from, to, partner) in found {
            if for_views.is_spent() {
                break;
            }
            let sends = self.send_view(&from, &to, &partner, &for_views)?;
            let from = from.name();
            items.push(ActivityItem { from, to, sends });
        }
        if let Some(last) = items.last().filter(|_| items.len() < count) {
            more = Some((last.from.clone(), last.to.clone()));
        }
        let next_shard = (more.is_none() && end < to).then(|| end.clone());
        Ok(Response::ActivitiesListed {
            items,
            after: more,
            next: next_shard,
        })
    }

    fn send_view(
        &self,
        from: &Position,
        to: &Position,
        partner: &Partner,
        state: &dyn State,
    ) -> Result<SendView, StateError> {
        let oldest_ms = match partner.outstanding() {
            0 => None,
            _ => read_recorded(from, to, partner.acked + 1, state)?,
        };
        let refused = match partner.parked {
            0 => None,
            _ => parked(from, to, 1, state)?.pop(),
        };
        let (attempts, retry_in_ms) = self.messages.tries(self.replica.shard.id, from, to, self.clock.now);
        Ok(SendView {
            session: partner.session,
            next: partner.next,
            acked: partner.acked,
            closing: partner.closing,
            open: partner.open,
            parked: partner.parked,
            refused: refused.map(|refused| (refused.reason, refused.wall_ms)),
            held: partner.held.as_ref().map(|held| (held.by.clone(), held.since_ms)),
            oldest_ms,
            attempts,
            retry_in_ms,
        })
    }
}

/// Messages of a pair that were refused and are parked, the first ones.
fn parked(from: &Position, to: &Position, limit: usize, state: &dyn State) -> Result<Vec<ParkedView>, StateError> {
    let start = row_key(from, RowKind::Parked, &partner_rest(to));
    let end = parked_row(from, to, u64::MAX, u64::MAX);
    let (mut found, mut bytes, mut bad) = (Vec::new(), 0, None);
    state.scan(&start, &end, &mut |row, value| {
        let Some((session, number)) = split_parked_rest(&row[start.len()..]) else {
            return ControlFlow::Continue(());
        };
        match decoded::<Parked>(from, value) {
            Ok(parked) => {
                bytes += parked.body.size();
                found.push(ParkedView {
                    session,
                    number,
                    code: parked.code,
                    reason: parked.reason,
                    wall_ms: parked.wall_ms,
                    body: parked.body,
                });
            }
            Err(error) => bad = Some(error),
        }
        if bad.is_some() || found.len() >= limit || bytes >= LIST_BYTES_MAX {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    })?;
    bad.map_or(Ok(found), Err)
}

/// Pairs by their senders' rows: those that are wanted, up to `limit`, and behind which pair to go on if there may be more.
#[expect(clippy::type_complexity, reason = "said in words above")]
fn sending(
    mut start: Bytes,
    end: &Bytes,
    limit: usize,
    wanted: &dyn Fn(&Partner) -> bool,
    state: &Budgeted<'_>,
) -> Result<(Vec<(Position, Position, Partner)>, Option<(Position, Position)>), StateError> {
    let (mut found, mut last, mut bad) = (Vec::new(), None, None);
    loop {
        let mut go_on = None;
        let mut is_full = false;
        // Removed rows count too, because a delivered backlog leaves as many of them as it had pairs.
        state.scan_with_removed(&start, end, &mut |row, value| {
            let Some((from, kind, rest)) = split_row_key(row) else {
                return ControlFlow::Continue(());
            };
            is_full = state.is_spent();
            // Timers and messages: an entity may have very many, and its pairs came before them. Removed ones are cheaper to read
            // than to skip, but a page that begins among them must get past them.
            if kind > RowKind::Partner as u8 && (value.is_some() || last.is_none()) {
                go_on = Some(work_start(&from.successor()));
            }
            if kind == RowKind::Partner as u8
                && let Some((to, _)) = split_partner_rest(&rest)
            {
                match value.map(|value| PairRow::decode(value)) {
                    Some(Ok(pair)) if wanted(&pair.partner) => found.push((from.clone(), to.clone(), pair.partner)),
                    Some(Err(error)) => bad = Some(error),
                    _ => {}
                }
                last = Some((from, to));
                is_full |= found.len() >= limit;
            } else if last.as_ref().is_none_or(|(known, _)| *known != from) {
                // The next page would begin before this entity's first pair.
                last = Some((from, Position::default()));
            }
            match is_full || go_on.is_some() || bad.is_some() {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
        if let Some(error) = bad {
            return Err(error);
        }
        match go_on.filter(|next| next < end) {
            _ if is_full => return Ok((found, last)),
            Some(next) => start = next,
            None => return Ok((found, None)),
        }
    }
}

/// Up to so many of an entity's rows of a kind about others, from behind `after`.
fn rows_about_others(
    kind: RowKind,
    entity: &Position,
    limit: usize,
    after: Option<&Position>,
    state: &dyn State,
) -> Result<Vec<(Position, Bytes)>, StateError> {
    let key = |kind, rest: &[u8]| match kind {
        RowKind::Partner => work_key(entity, kind, rest),
        _ => row_key(entity, kind, rest),
    };
    let behind = after.map(|after| [&partner_rest(after)[..], &[0]].concat());
    let (start, end) = (key(kind, &behind.unwrap_or_default()), key(kind, &[0xff]));
    let mut rows = Vec::new();
    state.scan(&start, &end, &mut |row, value| {
        let other = split_row_key(row).and_then(|(_, _, rest)| split_partner_rest(&rest));
        if let Some((other, _)) = other {
            rows.push((other, value.clone()));
        }
        if rows.len() < limit {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    Ok(rows)
}

fn decoded<T: serde::de::DeserializeOwned>(entity: &Position, value: &[u8]) -> Result<T, StateError> {
    codec::decode(value).map_err(|error| StateError::Malformed(format!("a row of {entity}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_state::limits::LOOK_ROWS_MAX;

    #[test]
    fn a_listing_ends_at_its_end_and_not_among_timers() {
        let mut rows = isx_state::testing::Rows::default();
        let entity = |n: usize| Position::new("campaign", &format!("c-{n:06}"));
        let to = Position::new("profile", "p");
        let pairs = [0, LOOK_ROWS_MAX + 7, 2 * LOOK_ROWS_MAX + 3];
        for n in 0..2 * LOOK_ROWS_MAX + 5 {
            rows.put(
                work_key(&entity(n), RowKind::Timer, b"t"),
                Some(Bytes::from_static(b"?")),
            );
            if pairs.contains(&n) {
                let partner = Partner {
                    next: 2,
                    ..Partner::default()
                };
                rows.put(partner_row(&entity(n), &to), Some(codec::encode(&partner)));
            }
        }
        let end = work_start(&Position::end_of("campaign"));
        let listed = |limit: usize| {
            let (mut all, mut start, mut answers) = (Vec::new(), work_start(&entity(0)), 0);
            loop {
                answers += 1;
                assert!(answers < 10, "it goes on for ever");
                let (found, more) = sending(start, &end, limit, &|_| true, &Budgeted::new(&rows)).expect("readable");
                all.extend(found.into_iter().map(|(from, ..)| from));
                let Some((from, to)) = more else {
                    return all;
                };
                start = [&work_key(&from, RowKind::Partner, &partner_rest(&to))[..], &[0]]
                    .concat()
                    .into();
            }
        };
        assert_eq!(listed(100), pairs.map(entity));
        assert_eq!(listed(1), pairs.map(entity));
    }

    #[test]
    fn each_page_is_bounded_and_lists_each_pair_once() {
        let entity = |n: usize| Position::new("campaign", &format!("c-{n:06}"));
        let (count, to) = (3 * LOOK_ROWS_MAX, Position::new("profile", "p"));
        let end = work_start(&Position::end_of("campaign"));
        for (kind, is_removed, entities) in [
            (RowKind::Inbox, false, count),
            (RowKind::Tally, true, count),
            (RowKind::Partner, true, count),
            (RowKind::Partner, true, 1),
            (RowKind::Outbox, true, count),
            (RowKind::Outbox, true, 1),
        ] {
            let mut rows = isx_state::testing::Rows::default();
            for row in (0..count).map(|n| work_key(&entity(n % entities), kind, &partner_rest(&entity(n)))) {
                match is_removed {
                    true => rows.add_tombstone(row),
                    false => rows.put(row, Some(Bytes::new())),
                }
            }
            let senders = [0, LOOK_ROWS_MAX - 1, LOOK_ROWS_MAX, count].map(entity);
            for sender in &senders {
                rows.put(partner_row(sender, &to), Some(codec::encode(&Partner::default())));
            }
            let (mut listed, mut pages, mut start) = (Vec::new(), 0, Some(work_start(&entity(0))));
            while let Some(from) = start {
                let budget = Budgeted::new(&rows);
                let (found, more) = sending(from.clone(), &end, 100, &|_| true, &budget).unwrap();
                assert!(budget.looked_at().0 <= LOOK_ROWS_MAX + 1, "{kind:?}");
                pages += 1;
                listed.extend(found.into_iter().map(|(sender, ..)| sender));
                start = more.map(|(sender, to)| [&partner_row(&sender, &to)[..], &[0]].concat().into());
                assert!(start.as_ref().is_none_or(|start| *start > from), "{kind:?}");
            }
            assert_eq!(listed, senders, "{kind:?}");
            assert!(pages > 1, "{kind:?}");
        }
    }
}
