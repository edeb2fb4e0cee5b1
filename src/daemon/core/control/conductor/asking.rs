//! What the conductor asks of shards and of the directory, and what it is answered.
use super::{ASK_TIMEOUT, Asked, AskedKind, Asks, Conductor, Trouble};
use crate::waiting::Waiter;
use isx_protocol::error::WireError;
use isx_protocol::id::ShardId;
use isx_protocol::request::{Request, Response};
use isx_protocol::shard_map::ShardMap;
use isx_state::directory::Directory;
use isx_state::time::{Span, Time};

impl Conductor {
    pub(super) fn ask(&mut self, now: Time, shard: ShardId, kind: AskedKind, request: Request, out: &mut Asks) {
        let token = self.next_token;
        self.next_token += 1;
        let until = now + ASK_TIMEOUT;
        self.asked.insert(token, Asked { shard, until, kind });
        self.changing
            .extend((kind != AskedKind::Look).then_some((shard, token)));
        out.request(Waiter::Conductor { token }, request);
    }

    /// Whether something is asked of a shard that changes it: a look blocks nothing.
    pub(super) fn is_asked(&self, shard: ShardId) -> bool {
        self.changing.range((shard, 0)..=(shard, u64::MAX)).next().is_some()
    }

    /// Takes in what was answered since the last round. The map learns what shards said of themselves.
    pub(crate) fn take_answers(&mut self, now: Time, map: &mut ShardMap, directory: &Directory) {
        for (token, response) in std::mem::take(&mut self.answers) {
            let Some(asked) = self.asked.remove(&token) else {
                if let Some(response) = self.job_answered(token, response) {
                    self.rebuild_answered(now, token, response);
                }
                continue;
            };
            match (asked.kind, response) {
                (_, Response::Shard(shard)) => {
                    map.learn_shard(&shard);
                    self.trouble.remove(&asked.shard);
                }
                (AskedKind::Look, response) => self.drop_looked(now, token, response),
                (AskedKind::Close, Response::Error(error)) => {
                    self.close_refused(now, map, directory, asked.shard, error);
                }
                (AskedKind::Split, response) => self.split_answered(now, map, asked.shard, response),
                (AskedKind::Task, Response::Error(error)) => self.note_trouble(now, asked.shard, error),
                (AskedKind::Task | AskedKind::Close, _) => {
                    self.trouble.remove(&asked.shard);
                }
            }
        }
        self.asked.retain(|_, asked| asked.until > now);
        self.changing.retain(|(_, token)| self.asked.contains_key(token));
    }

    pub(super) fn note_trouble(&mut self, now: Time, shard: ShardId, error: WireError) {
        let trouble = self.trouble.entry(shard).or_insert(Trouble {
            at: now,
            first: now,
            code: String::new(),
            text: String::new(),
        });
        trouble.at = now;
        trouble.code = error.code.to_string();
        trouble.text = error.text;
    }

    /// Whether a shard refused something so short a time ago that it is not asked again yet.
    pub(super) fn had_trouble(&self, shard: ShardId, within: Span, now: Time) -> bool {
        let trouble = self.trouble.get(&shard);
        trouble.is_some_and(|trouble| now.since(trouble.at) < within)
    }
}
