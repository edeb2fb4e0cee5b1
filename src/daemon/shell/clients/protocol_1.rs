//! The part of translating [protocol 1](isx_protocol::v1) that needs a session's state or the node's map.
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use isx_protocol::codec::CodecError;
use isx_protocol::id::RequestId;
use isx_protocol::message::Role;
use isx_protocol::operator::Order;
use isx_protocol::request::{Request, RequestFrame, Response, ResponseFrame};
use isx_protocol::shard_map::ShardMap;
use isx_protocol::token::NewToken;
use isx_protocol::units::TOKEN_TTL;
use isx_protocol::v1::{self, Incoming, Split};
use isx_security::token::{new_token, token_hash};

/// A request passes `read`, `before_core`, `after_core` and `write`. One that is refused early skips the middle steps.
#[derive(Default)]
pub(in crate::shell) struct Translator {
    /// By tag. `write` removes each entry, so the session's limit on unanswered requests bounds the map.
    pending: Mutex<BTreeMap<u64, Pending>>,
}

enum Pending {
    TokenSecret(String),
    Split(Split),
}

impl Translator {
    pub(super) fn read(&self, content: &[u8]) -> Result<RequestFrame, CodecError> {
        match v1::read(content)? {
            Incoming::Frame(frame) => Ok(frame),
            Incoming::CreateToken {
                tag,
                timeout_ms,
                ttl_s,
                allowed,
            } => {
                // Protocol 1 shortens a lifetime that is too long.
                let ttl_s = ttl_s.min(TOKEN_TTL.most_ms / 1_000);
                let secret = new_token();
                let hash = token_hash(&secret).expect("a new token is well-formed");
                self.pending().insert(tag, Pending::TokenSecret(secret));
                let request = Request::Order {
                    order: Order::CreateToken(NewToken { hash, ttl_s, allowed }),
                    id: RequestId::random(),
                };
                Ok(RequestFrame {
                    tag,
                    timeout_ms,
                    request,
                })
            }
        }
    }

    /// Replaces the two steps of an admin's `Client::split`. Returns the answer if the core is not needed.
    pub(in crate::shell) fn before_core(
        &self,
        role: Role,
        tag: u64,
        request: &mut Request,
        map: &ShardMap,
    ) -> Option<Response> {
        match *request {
            _ if role != Role::Admin => {}
            // The client only passes this id to `SplitShard`. The operation allocates the real one.
            Request::AllocateIds { count: 1, .. } => return Some(Response::Ids { first: 0 }),
            Request::SplitShard {
                shard,
                epoch,
                ref at,
                id,
                ..
            } => {
                let split = Split {
                    shard,
                    epoch,
                    at: at.clone(),
                    id,
                };
                match split.request(map) {
                    Ok(operation) => *request = operation,
                    Err(error) => return Some(Response::Error(error)),
                }
                self.pending().insert(tag, Pending::Split(split));
            }
            _ => {}
        }
        None
    }

    pub(in crate::shell) fn after_core(&self, tag: u64, response: Response, map: &ShardMap) -> Response {
        match (self.pending().get(&tag), response) {
            (Some(Pending::Split(split)), response) => split.answer(response, map),
            // The client cannot request further parts.
            (_, Response::Map(part)) if part.next.is_some() => Response::Map(map.view()),
            (_, response) => response,
        }
    }

    pub(super) fn write(&self, frame: &ResponseFrame) -> v1::ResponseFrame {
        match (self.pending().remove(&frame.tag), &frame.response) {
            (Some(Pending::TokenSecret(secret)), Response::Told(_)) => v1::ResponseFrame::token(frame.tag, secret),
            _ => frame.clone().into(),
        }
    }

    fn pending(&self) -> MutexGuard<'_, BTreeMap<u64, Pending>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use isx_protocol::id::{Epoch, ShardId};
    use isx_protocol::key::{KeyRange, Position};
    use isx_protocol::sample::Sampler;
    use isx_protocol::shard_map::ShardDescriptor;

    use super::*;

    #[test]
    fn a_map_of_several_parts_is_sent_whole() {
        let sample: ShardDescriptor = Sampler::new(1).value().expect("a shard");
        let bound = |n: u64| Position::new("campaign", &format!("{n:0500}"));
        let mut map = ShardMap::default();
        for n in 1..=1_200 {
            map.learn_shard(&ShardDescriptor {
                id: ShardId(n),
                range: KeyRange {
                    start: bound(n),
                    end: bound(n + 1),
                },
                epoch: Epoch(1),
                absorbed: Vec::new(),
                ..sample.clone()
            });
        }
        let part = map.part(None);
        assert!(part.next.is_some());
        let sent = Translator::default().after_core(1, Response::Map(part), &map);
        assert!(matches!(sent, Response::Map(view) if view.shards.len() == 1_200));
    }
}
