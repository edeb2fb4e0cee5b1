//! What a sender's rows say of one receiver, for a caller that asks what became of a message.
use super::index_updates::PairRow;
use super::message::*;
use crate::rows::{State, StateError};
use isx_protocol::activity::{PAIR_VIEW_MAX, PairView};
use isx_protocol::key::Position;
use isx_protocol::request::LIST_BYTES_MAX;

/// The messages from one entity to another, as the sender knows them.
pub fn view(from: &Position, to: &Position, state: &dyn State) -> Result<PairView, StateError> {
    let mut view = PairView::default();
    if let Some(rejections) = read_row::<Rejections>(&rejections_row(from), state)? {
        view.rejections = rejections
            .0
            .into_iter()
            .filter(|rejection| rejection.by == *to)
            .collect();
    }
    let Some(PairRow { partner, .. }) = PairRow::read(&partner_row(from, to), state)? else {
        return Ok(view);
    };
    (view.session, view.acked) = (partner.session, partner.acked);
    let mut bytes = 0;
    for number in (partner.acked + 1..partner.next).take(PAIR_VIEW_MAX) {
        let Some(letter) = read_letter(from, to, number, state)? else {
            break;
        };
        bytes += letter.body.size();
        if number > partner.acked + 1 && bytes > LIST_BYTES_MAX {
            break;
        }
        view.outstanding.push((number, letter.body.unwrapped()));
    }
    Ok(view)
}
