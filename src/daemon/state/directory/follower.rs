//! The directory's record of continuous backup: the journal's number, its one collector, and how far that has come.
use super::Directory;
use super::rows::put;
use crate::rows::State;
use isx_protocol::backup::BackupResponse;
use isx_protocol::error::{Code, WireError};
use isx_protocol::journal::FollowStep;
use isx_protocol::request::Response;
use isx_protocol::units::span_text;

pub(super) const TABLE: u8 = b'F';
/// A collector reports every few seconds, and a restart takes some more.
const BEHIND_MS: u64 = 60_000;

impl Directory {
    pub fn answer_follower(&self) -> Response {
        BackupResponse::Follower {
            follower: self.follower.clone(),
            version: self.map.version,
        }
        .into()
    }

    /// The latest restorable time, while continuous backup is on. Unit: ms since 1970.
    pub fn restorable_ms(&self) -> Option<u64> {
        self.follower.restorable_ms
    }

    pub fn follower_finding(&self, wall_ms: u64) -> Option<String> {
        let lag_ms = wall_ms.saturating_sub(self.restorable_ms()?);
        let cause = match (&self.follower.error, &self.follower.collector) {
            (Some(error), _) => format!("the collector's last error was: {error}"),
            (None, Some(_)) => "the collector has reported no error".to_owned(),
            (None, None) => "no collector is running".to_owned(),
        };
        (lag_ms > BEHIND_MS).then(|| {
            let lag = span_text(lag_ms - lag_ms % 1_000);
            format!("BACKUP_BEHIND the continuous backup is {lag} behind; {cause}")
        })
    }

    /// A standby has no collector, so its `standby follow` uses the same field.
    pub(super) fn set_follower_error(&mut self, error: Option<String>, state: &mut dyn State) {
        self.follower.error = error;
        put(state, TABLE, b"", &self.follower);
    }

    pub(super) fn apply_follow_step(
        &mut self,
        step: &FollowStep,
        state: &mut dyn State,
    ) -> Result<Response, WireError> {
        let (own, wall_ms) = (&mut self.follower, self.wall_ms);
        let refusal = |text| Err(WireError::new(Code::OpConflict, text));
        match step {
            FollowStep::Show => {}
            FollowStep::Claim { collector, after } => {
                if own.collector.as_ref() != Some(collector) && own.reports != *after {
                    return refusal("another collector is following this cluster");
                }
                own.collector = Some(collector.clone());
                own.restorable_ms.get_or_insert(wall_ms);
                own.reports += 1;
            }
            FollowStep::Begin { collector, .. } | FollowStep::Report { collector, .. }
                if own.collector.as_ref() != Some(collector) =>
            {
                return refusal(match own.restorable_ms {
                    Some(_) => "another collector has taken over",
                    None => "continuous backup was turned off",
                });
            }
            FollowStep::Begin { previous, .. } => own.journal += u64::from(own.journal == *previous),
            FollowStep::Report {
                lag_ms,
                error,
                is_leaving,
                ..
            } => {
                own.restorable_ms = lag_ms
                    .map(|lag_ms| wall_ms.saturating_sub(lag_ms))
                    .or(own.restorable_ms);
                own.collector.take_if(|_| *is_leaving);
                own.error.clone_from(error);
                own.reports += 1;
            }
            FollowStep::Stop => (own.collector, own.restorable_ms, own.error) = (None, None, None),
        }
        put(state, TABLE, b"", &self.follower);
        Ok(self.answer_follower())
    }
}
