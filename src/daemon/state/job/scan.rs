//! The scans of a job that read history rows or outboxes. The leader walks the heads of entities itself.
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::entity::messages::index_updates::PairRow;
use crate::entity::messages::message::read_recorded;
use crate::history::read::Reader;
use crate::rows::{State, StateError};
use isx_protocol::error::{Code, WireError};
use isx_protocol::history::wire::{HistoryResponse, HistorySearch};
use isx_protocol::job::{Found, JobResponse, SKEW_MS, Scan, Selected, Selector};
use isx_protocol::key::{Position, RowKind, split_partner_rest, split_row_key, work_start};
use isx_protocol::request::Response;
use isx_protocol::schema::Schema;
use isx_protocol::units::instant_text;

/// The entities that may have a selected version.
pub fn history(
    scan: &Scan,
    selected: &Selected,
    schema: Option<&Schema>,
    reader: &Reader<'_>,
) -> Result<Response, StateError> {
    let service = scan.from.parts().0;
    let (user, since_ms) = match &selected.selector {
        Selector::User(name) => (Some(name), selected.since_ms),
        Selector::Job(_, name) => (Some(name), selected.since_ms.saturating_sub(SKEW_MS)),
        Selector::Versions(_) => (None, selected.since_ms),
    };
    // A shard that has recorded from its first write on, and has trimmed nothing, reaches back to any time.
    let reach_ms = reader.shard.retained().map_or(0, |history| history.since_ms);
    if reach_ms > selected.since_ms {
        let (since, reach) = (instant_text(selected.since_ms), instant_text(reach_ms));
        let text = format!("the history of {service} reaches back to {reach}, and not to {since}");
        return Ok(Response::Error(WireError::new(Code::NotRetained, text)));
    }
    let search = HistorySearch {
        from: scan.from.clone(),
        to: scan.to.clone(),
        resume: scan.resume.clone(),
        since_ms,
        user: user.filter(|_| selected.applies_to(service)).cloned(),
        cascades: schema.is_some_and(|schema| !schema.parents.is_empty()),
    };
    let mut page = match reader.search(&search)? {
        Response::Retained(ref answer) if let HistoryResponse::Found(page) = &**answer => page.clone(),
        refusal => return Ok(refusal),
    };
    let order = reader.shard.order();
    if let Some(key) = page.keys.get(scan.limit as usize) {
        page.next = Some((order.position(service, key), Bytes::new()));
        page.keys.truncate(scan.limit as usize);
    } else if let (Some((next, resume)), Some(last)) = (&mut page.next, page.keys.last())
        && *next == order.position(service, last)
    {
        // The rest of its rows must not find it a second time.
        (*next, *resume) = (next.successor(), Bytes::new());
    }
    page.keys.retain(|key| key.starts_with(&scan.prefix));
    if let Selector::Versions(revert) = &selected.selector
        && revert.service == service
        && revert.key.starts_with(&scan.prefix)
        && scan.from <= order.position(service, &revert.key)
        && page
            .next
            .as_ref()
            .is_none_or(|(next, _)| *next > order.position(service, &revert.key))
        && !page.keys.contains(&revert.key)
    {
        page.keys.push(revert.key.clone());
    }
    let next = page.next.filter(|(next, _)| *next < scan.to);
    Ok(JobResponse::Found(Found {
        scanned: page.keys.len() as u64,
        keys: page.keys,
        next,
    })
    .into())
}

/// What a look at some outboxes has found.
pub enum Outboxes {
    Settled,
    /// The look has ended before this entity.
    Continue(Position),
    /// A sender, and whether an operator holds its messages.
    Waiting(Position, bool),
}

/// Looks for a message to a parent or a child that was sent by this time. `passes_holds` ignores what an operator has stopped.
pub fn outboxes(
    (from, to): (&Position, &Position),
    schema: &Schema,
    (sent_by_ms, passes_holds): (u64, bool),
    is_spent: &dyn Fn() -> bool,
    state: &dyn State,
) -> Result<Outboxes, StateError> {
    let is_relative = |service: &str| {
        schema.parent_field(service).is_some() || schema.children.iter().any(|relation| relation.service == service)
    };
    let (mut pairs, mut found) = (Vec::new(), Outboxes::Settled);
    state.scan_with_removed(&work_start(from), &work_start(to), &mut |row, value| {
        let Some((sender, kind, rest)) = split_row_key(row) else {
            return ControlFlow::Continue(());
        };
        if is_spent() {
            // Each look gets further, even if one entity has more rows than it may read.
            found = Outboxes::Continue(if sender > *from { sender } else { sender.successor() });
            return ControlFlow::Break(());
        }
        match (RowKind::of(kind), value) {
            (Some(RowKind::Broadcast), Some(_)) => found = Outboxes::Waiting(sender, false),
            (Some(RowKind::Partner), Some(value)) => {
                let receiver = split_partner_rest(&rest)
                    .map(|(to, _)| to)
                    .filter(|to| is_relative(to.parts().0));
                pairs.extend(receiver.map(|to| (sender, to, value.clone())));
            }
            _ => {}
        }
        if matches!(found, Outboxes::Settled) {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    for (sender, receiver, value) in pairs {
        let partner = PairRow::decode(&value)?.partner;
        let is_held = partner.held.is_some();
        if partner.outstanding() > 0
            && !(is_held && passes_holds)
            && read_recorded(&sender, &receiver, partner.acked + 1, state)?.is_some_and(|sent_ms| sent_ms <= sent_by_ms)
        {
            return Ok(Outboxes::Waiting(sender, is_held));
        }
    }
    Ok(found)
}
