//! Schemas at the newest feature level.
use crate::entity::schemas::schema::BySchema;
use crate::entity::write::draft::{Draft, Stop};
use crate::entity::write::effects::Rules;
use isx_protocol::activity::Body;
use isx_protocol::key::Position;
use isx_protocol::released::ApplyLevel;
use isx_protocol::schema::bundle::Ruleset;

pub(crate) struct Newest(pub Ruleset);

impl Rules for Newest {
    fn level(&self) -> ApplyLevel {
        ApplyLevel::CURRENT
    }

    fn follow(&self, draft: &mut Draft<'_>) -> Result<(), Stop> {
        BySchema(&self.0).follow(draft)
    }

    fn receive(&self, from: &Position, body: &Body, draft: &mut Draft<'_>) -> Result<(), Stop> {
        BySchema(&self.0).receive(from, body, draft)
    }
}
