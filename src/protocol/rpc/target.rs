//! Whom a request is for. The table in `calls` says it of each request, for clients, routers and the simulator.
use crate::id::ShardId;
use crate::key::Position;

/// Whom a request is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// The leader of the shard that holds this position.
    Position(Position),
    /// The leader of this shard; what is for the directory's leader is for that of `s-0`.
    Shard(ShardId),
    /// Any node.
    Any,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{DIRECTORY_SHARD, RequestId};
    use crate::request::Request;
    use crate::write::{Change, Condition, Write};

    #[test]
    fn a_post_goes_to_the_key_that_its_id_makes() {
        let id = RequestId(7);
        let write = |key: &str| {
            Request::write(
                Write {
                    service: "campaign".into(),
                    key: key.into(),
                    id,
                    condition: Condition::Always,
                    change: Change::Delete,
                },
                None,
            )
        };
        let at = |key: &str| Target::Position(Position::new("campaign", key));
        assert_eq!(write("").target(), at(&id.entity_key()));
        assert_eq!(write("c-1").target(), at("c-1"));
        assert_eq!(Request::ShowSettings.target(), Target::Shard(DIRECTORY_SHARD));
    }
}
