//! Screens parcels before the leader proposes them, and reports those that an entry has delivered.
use crate::event::Event;
use crate::replica::Replica;
use crate::turn::Turn;
use isx_protocol::id::ShardId;
use isx_protocol::key::Position;
use isx_protocol::parcel::{Content, Parcel, Receipt};
use isx_protocol::request::MESSAGE_LAGS;
use isx_state::entity::messages::message::{PairNews, ParkNews};
use isx_state::entity::messages::{inbox, index_updates};
use isx_state::rows::{State, StateError};

/// Parcels that have arrived, as the receiving shard's leader finds them.
#[derive(Debug, Default)]
pub(crate) struct Arrived {
    /// Of those that need not go into the log.
    pub(crate) receipts: Vec<(u32, Receipt)>,
    /// The others.
    pub(crate) proposed: Vec<Parcel>,
    /// Whether they end sessions.
    pub(crate) is_finish: bool,
    /// A row that fails its checksum.
    pub(crate) damaged: Option<String>,
}

/// Looks which of the parcels can change anything. `elsewhere`: what is answered for an entity outside the shard's range.
pub(crate) fn look_at(
    parcels: Vec<Parcel>,
    replica: &Replica,
    must_wait: &dyn Fn(&Parcel) -> bool,
    elsewhere: &dyn Fn(&Position) -> Receipt,
    state: &dyn State,
) -> Result<Arrived, StateError> {
    let mut arrived = Arrived::default();
    let range = &replica.shard.range;
    let order = range.order();
    // One receipt of a batch is enough to name the range, whose keys can be long.
    let mut shard_ticket = replica.ticket();
    for mut parcel in parcels {
        parcel.to = order.place(parcel.to);
        if !range.contains(&parcel.to) {
            arrived.receipts.push((parcel.slot, elsewhere(&parcel.to)));
            continue;
        }
        arrived.is_finish = parcel.content.is_closing();
        // A session that this replica does not know may be in the log behind it; that is no reason to call it closed.
        let known = if arrived.is_finish {
            None
        } else {
            match inbox::inspect_in(&parcel, replica, state) {
                Err(StateError::Checksum { key }) => {
                    arrived.damaged = Some(key);
                    Some(Receipt::Later)
                }
                other => other?,
            }
        };
        match known {
            Some(Receipt::Ticket { closed: ticket }) if shard_ticket == Some(ticket) => {
                shard_ticket = None;
                let range = Box::new(range.clone());
                arrived
                    .receipts
                    .push((parcel.slot, Receipt::ShardTicket { ticket, range }));
            }
            Some(receipt) => arrived.receipts.push((parcel.slot, receipt)),
            None if must_wait(&parcel) => arrived.receipts.push((parcel.slot, Receipt::Later)),
            None => arrived.proposed.push(parcel),
        }
    }
    Ok(arrived)
}

/// Counts the messages that the entry at `index` has delivered, if this replica leads.
pub(crate) fn count(all: &[(&Parcel, inbox::Delivered)], replica: &Replica, index: u64, turn: &mut Turn<'_>) {
    if turn.config.tells_messages {
        for (parcel, delivered) in all {
            tell_delivered((replica.shard.id, index), parcel, delivered, turn);
        }
    }
    if !replica.is_leader() {
        return;
    }
    let (mut applied, mut refused) = (0, 0);
    for (_, delivered) in all {
        applied += delivered.applied.end - delivered.applied.start;
        refused += delivered.refused.len() as u64;
        for &lag_ms in &delivered.lags_ms {
            let bound = MESSAGE_LAGS.iter().find(|(bound_ms, _)| lag_ms <= *bound_ms);
            turn.counters.add(bound.map_or(LAG_BEYOND, |(_, name)| name), 1);
        }
    }
    turn.counters.add("messages_applied", applied);
    turn.counters.add("messages_refused", refused);
}

/// Tells the simulator of messages that entry `at` has recorded, and of those that were refused.
pub(super) fn tell_sent(at: (ShardId, u64), pairs: &[PairNews], parked: Vec<ParkNews>, turn: &mut Turn<'_>) {
    for news in pairs {
        if let (Some(letter), Some(partner)) = (&news.letter, &news.partner) {
            turn.tell(Event::Message {
                delivered: false,
                refused: false,
                at,
                from: news.from.name(),
                to: news.to.clone(),
                session: partner.session,
                number: partner.next - 1,
                letter: letter.letter(),
            });
        } else if let Some(partner) = news.partner.as_ref().filter(|_| index_updates::is_entry(&news.to)) {
            let (from, session) = (news.from.name(), partner.session);
            turn.tell(Event::IndexPending { from, session });
        }
    }
    for mut news in parked {
        news.from = news.from.name();
        turn.tell(Event::Parked { at, news });
    }
}

/// Tells the simulator of messages that have taken effect.
fn tell_delivered(at: (ShardId, u64), parcel: &Parcel, delivered: &inbox::Delivered, turn: &mut Turn<'_>) {
    let Content::Letters { first, letters, .. } = &parcel.content else {
        return;
    };
    for number in delivered.applied.clone() {
        turn.tell(Event::Message {
            delivered: true,
            refused: delivered.refused.contains(&number),
            at,
            from: parcel.from.clone(),
            to: parcel.to.name(),
            session: parcel.session,
            number,
            letter: letters[(number - first) as usize].clone(),
        });
    }
}

const LAG_BEYOND: &str = "messages_later";
