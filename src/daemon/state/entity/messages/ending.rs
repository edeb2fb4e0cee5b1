//! Messages that end without their usual effect: those that an operator has cancelled, and answers to a deleted entity.
use crate::entity::document::lineage::Lineage;
use crate::entity::handlers::arrival::Arrival;
use crate::entity::messages::message::Letter;
use crate::entity::write::effects::Rules;
use isx_protocol::activity::{Answer, Body};
use isx_protocol::error::{Code, WireError};
use isx_protocol::inbox::reason_text;
use isx_protocol::key::Position;
use isx_protocol::reservation::Settlement;
use isx_protocol::schema::handler::Trigger;

/// What takes the place of a cancelled message. The error continues "message 1 of A to B".
pub(super) fn withdrawn(sent: Body, to: &Position, by: String, rules: &dyn Rules) -> Result<Body, &'static str> {
    let (service, action) = (to.parts().0, sent.action());
    let takes_refusal = rules.schema().is_some_and(|schema| {
        schema.compensation(service, action).is_some()
            || schema
                .callback(&Trigger::Refusal(service.to_owned(), action.to_owned()))
                .is_some()
    });
    let is_awaited = match sent {
        Body::Withdrawn { .. } | Body::Cancelled { .. } => return Ok(sent),
        Body::Answer { token, .. } => {
            let outcome = Answer::Refused(reason_text(&format!("its reply was cancelled by {by}")));
            return Ok(Body::Answer { token, outcome });
        }
        Body::Refused { returned: Some(_), .. }
        | Body::Decided { .. }
        | Body::Confirm { .. }
        | Body::Cancel { .. }
        | Body::Settlement(Settlement::Confirm { .. } | Settlement::Confirmed { .. } | Settlement::Refunded { .. }) => {
            return Err("cannot be cancelled, because its receiver needs it to settle an amount");
        }
        Body::Ask { .. } | Body::Reserve { .. } | Body::Settlement(Settlement::Refund { .. }) => true,
        Body::Put { .. } | Body::Merge { .. } | Body::Delete | Body::Call { .. } => takes_refusal,
        _ => false,
    };
    Ok(match is_awaited {
        true => Body::Withdrawn {
            by,
            message: Some(Box::new(sent.into_returned())),
        },
        false => Body::Cancelled { by },
    })
}

/// Removes a letter's wrapper. Returns its arrival if the receiver's schema has no say in that.
pub(super) fn unwrap(letter: &mut Letter, receiver: &Lineage) -> Option<Arrival> {
    let (inner, refusal) = match &mut letter.body {
        Body::Withdrawn { by, message } => {
            letter.returns = true;
            (message.take()?, Some(format!("cancelled by {by}")))
        }
        Body::ReplyTo { session, number, reply } => (
            reply.take()?,
            receiver.is_inherited(*session, *number).then(|| INHERITED.to_owned()),
        ),
        _ => return None,
    };
    letter.body = Body::sent_again(*inner);
    refusal.map(|why| Arrival::Refused(WireError::new(Code::NotAccepted, why)))
}

pub(super) const INHERITED: &str = "its sender was deleted, and another entity has its key now";

/// Whether it answers a message or a reservation of a deleted entity of the receiver's key.
pub(super) fn is_inherited(body: &Body, receiver: &Lineage) -> bool {
    match (body, &receiver.predecessor) {
        (_, None) => false,
        (Body::Refused { session, number, .. }, _) => receiver.is_inherited(*session, *number),
        (_, Some(before)) => crate::entity::handlers::arrival::answered_reservation(body)
            .is_some_and(|number| number <= before.reservation),
    }
}
