//! Messages that arrive late, again, or not at all.
use super::draining::DRAIN;
use super::{Event, World};
use crate::check::{Property, Violation};
use isx_protocol::message::Message;
use isx_state::stored::LogSeq;
use isx_state::time::Span;

impl World {
    /// Some of what entities have for one another comes again after seconds or a minute, some at the very end.
    pub(super) fn keep_mail(&mut self, from: usize, to: usize, messages: &[Message]) {
        if self.plan.late_copies == 0 {
            return;
        }
        let is_mail = |message: &&Message| {
            matches!(
                message,
                Message::Deliver { .. }
                    | Message::Delivered { .. }
                    | Message::StampedDeliver(..)
                    | Message::StampedDelivered(..)
            )
        };
        let mail: Vec<Message> = messages.iter().filter(is_mail).cloned().collect();
        if mail.is_empty() {
            return;
        }
        if self.mail_rng.u32(..1000) < self.plan.late_copies {
            let pause = Span::millis(self.mail_rng.u64(1..self.plan.late_max.as_millis()));
            let messages = mail.clone();
            self.schedule.after(
                pause,
                Event::Frame {
                    to,
                    from,
                    persisted: LogSeq(0),
                    messages,
                },
            );
        }
        if self.old_mail.len() < OLD_MAIL_MAX {
            self.old_mail.push((from, to, mail));
        } else if self.mail_rng.bool() {
            let at = self.mail_rng.usize(..OLD_MAIL_MAX);
            self.old_mail[at] = (from, to, mail);
        }
    }

    pub(super) fn repeat_mail(&mut self) -> Result<(), Violation> {
        let mut old = self.old_mail.clone();
        self.mail_rng.shuffle(&mut old);
        for (from, to, messages) in old {
            let pause = Span::millis(self.mail_rng.u64(1..2_000));
            self.schedule.after(
                pause,
                Event::Frame {
                    to,
                    from,
                    persisted: LogSeq(0),
                    messages,
                },
            );
        }
        self.run_to(self.schedule.now() + Span::secs(2))?;
        self.run_until(Property::Drain, DRAIN, World::mail_left)
    }

    /// Returns the answers to forwarded requests, except those that get lost.
    pub(super) fn lose_replies(&mut self, mut messages: Vec<Message>) -> Vec<Message> {
        if self.plan.lost_replies > 0 && !self.is_healed {
            let (rng, per_mille) = (&mut self.hedge_rng, self.plan.lost_replies);
            messages.retain(|message| !matches!(message, Message::ForwardReply { .. }) || rng.u32(..1000) >= per_mille);
        }
        messages
    }
}

const OLD_MAIL_MAX: usize = 300;
