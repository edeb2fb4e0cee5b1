//! Join tokens in the directory, and the hosts that use them.
//!
//! A use is counted in the same log entry as the registration of its host. The host that asks again with the same key has
//! its node already, and needs no second use. A token that is used up or has ended is removed: what remains of it is the
//! node that it let in.
use super::Directory;
use super::nodes::{FRESH_KEY, address_taken, name_taken};
use super::rows::{put, remove};
use crate::rows::State;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::NodeId;
use isx_protocol::member::{check_address, check_id, check_label, id_in};
use isx_protocol::operator::Told;
use isx_protocol::request::Response;
use isx_protocol::shard_map::{Membership, NodeInfo};
use isx_protocol::token::{NewToken, TOKENS_MAX, TokenHash, TokenId, TokenView};

/// What a host that asks to join is.
enum Host {
    /// The node that it has become already.
    Known(NodeInfo),
    /// A new one with this id, by a token with these uses left.
    New(NodeId, TokenView),
}

impl Directory {
    /// All tokens that have not ended.
    pub fn token_views(&self, wall_ms: u64) -> Vec<TokenView> {
        self.tokens
            .values()
            .filter(|token| token.ends_ms > wall_ms)
            .cloned()
            .collect()
    }

    /// Whether a token waits to be removed.
    pub fn has_ended_tokens(&self, wall_ms: u64) -> bool {
        self.tokens.values().any(|token| token.ends_ms <= wall_ms)
            || self
                .map
                .policy
                .http_tokens
                .values()
                .any(|token| token.ends_ms <= wall_ms)
    }

    pub(super) fn create_token(&mut self, new: &NewToken, by: &str, state: &mut dyn State) -> Response {
        let bad =
            |text: String| Response::Error(WireError::new(Code::BadRequest, format!("{text}; nothing was changed")));
        if let Err(why) = new.check() {
            return bad(why);
        }
        // No host could use it.
        if let Some(Err(error)) = new.allowed.name.as_ref().map(|name| self.new_id(name)) {
            return Response::Error(error);
        }
        self.expire_tokens(state);
        let id = new.hash.id();
        if let Some(known) = self.tokens.get(&new.hash) {
            // The same order a second time.
            return Response::Told(Box::new(Told::Tokens(vec![known.clone()])));
        }
        if self.has_token(id) {
            return bad(format!("there is a token {id} already; make another one"));
        }
        if self.tokens.len() >= TOKENS_MAX {
            return bad(format!(
                "there are {TOKENS_MAX} join tokens; revoke some: isxctl token list"
            ));
        }
        let token = TokenView {
            id,
            allowed: new.allowed.clone(),
            by: by.to_owned(),
            made_ms: self.wall_ms,
            ends_ms: self.wall_ms.saturating_add(new.ttl_s.saturating_mul(1_000)),
        };
        put(state, b'j', &new.hash.0, &(new.hash, &token));
        self.tokens.insert(new.hash, token.clone());
        Response::Told(Box::new(Told::Tokens(vec![token])))
    }

    /// A token that is not there is revoked already.
    pub(super) fn revoke_token(&mut self, id: TokenId, state: &mut dyn State) -> Response {
        self.remove_http_tokens(|hash, _| hash.id() == id, state);
        let found = self
            .tokens
            .iter()
            .find(|(_, token)| token.id == id)
            .map(|(&hash, _)| hash);
        if let Some(hash) = found {
            self.remove_token(hash, state);
        }
        Response::Asked
    }

    pub(super) fn expire_tokens(&mut self, state: &mut dyn State) {
        let wall_ms = self.wall_ms;
        self.remove_http_tokens(|_, token| token.ends_ms <= wall_ms, state);
        self.remove_join_tokens(|token| token.ends_ms <= wall_ms, state);
    }

    pub(super) fn remove_join_tokens(&mut self, goes: impl Fn(&TokenView) -> bool, state: &mut dyn State) {
        let ended = self.tokens.iter().filter(|(_, token)| goes(token));
        let ended: Vec<TokenHash> = ended.map(|(&hash, _)| hash).collect();
        for hash in ended {
            self.remove_token(hash, state);
        }
    }

    fn remove_token(&mut self, hash: TokenHash, state: &mut dyn State) {
        self.tokens.remove(&hash);
        remove(state, b'j', &hash.0);
    }

    /// A host asks to join: gives it an id and counts the use of its token, or answers with the node that it has become.
    pub(super) fn join(&mut self, node: &NodeInfo, hash: TokenHash, state: &mut dyn State) -> Response {
        let (id, mut token) = match self.judge_join(node, hash, self.wall_ms) {
            Ok(Host::Known(known)) => return Response::Registered(known),
            Ok(Host::New(id, token)) => (id, token),
            Err(error) => return Response::Error(error),
        };
        // It would let in hosts without end.
        assert!(
            token.allowed.uses > 0,
            "join token {} is used up, and lets {} in",
            token.id,
            node.name
        );
        token.allowed.uses -= 1;
        if token.allowed.needs_approval {
            self.make_room_for_pending(state);
        }
        let node = NodeInfo {
            id,
            membership: match token.allowed.needs_approval {
                true => Membership::Pending,
                false => Membership::Joining,
            },
            store_id: 0,
            overlay: Default::default(),
            signs: false,
            ..node.clone()
        };
        if token.allowed.uses == 0 {
            self.remove_token(hash, state);
        } else {
            put(state, b'j', &hash.0, &(hash, &token));
            self.tokens.insert(hash, token);
        }
        self.record_successor(hash, &node, state);
        self.put_node(node.clone(), state);
        self.changed(state);
        Response::Registered(node)
    }

    /// Why a host is not let in, as far as that is known before its wish is in the log. Callers without a certificate ask
    /// this: what is refused here costs no log entry.
    pub fn refuses_join(&self, node: &NodeInfo, hash: TokenHash, wall_ms: u64) -> Option<WireError> {
        match self.map.nodes.is_empty() {
            true => None,
            false => self.judge_join(node, hash, wall_ms).err(),
        }
    }

    fn judge_join(&self, node: &NodeInfo, hash: TokenHash, wall_ms: u64) -> Result<Host, WireError> {
        let Some(key) = node.key else {
            let text = "a host joins with a key; nothing was changed";
            return Err(WireError::new(Code::BadRequest, text));
        };
        let owner = self.map.nodes.values().find(|known| known.key == Some(key));
        if let Some(owner) = owner {
            let is_same = (&owner.name, &owner.address, owner.store_id) == (&node.name, &node.address, 0);
            let (code, what) = match owner.membership {
                // Its host goes on asking with the same token.
                Membership::Gone => (Code::Removed, "was sent away"),
                // The same host, whose first answer was lost, or which waited to be let in.
                _ if is_same => return Ok(Host::Known(owner.clone())),
                _ => (Code::Exists, "has this host's key"),
            };
            let text = format!("{} ({}) {what}; nothing was changed. {FRESH_KEY}", owner.name, owner.id);
            return Err(WireError::new(code, text));
        }
        // Before names are spoken of: who has no token learns nothing.
        let refused = |why: String| {
            let text = format!("the join token is not valid: {why}; nothing was changed. {NEW_TOKEN}");
            Err(WireError::new(Code::BadToken, text))
        };
        let Some(token) = self.tokens.get(&hash).filter(|token| token.ends_ms > wall_ms) else {
            return refused("it was used up, was revoked, has expired, or is another cluster's".to_owned());
        };
        for (what, bound, own) in [
            ("name", &token.allowed.name, &node.name),
            ("zone", &token.allowed.zone, &node.zone),
        ] {
            if let Some(bound) = bound.as_ref().filter(|bound| *bound != own) {
                return refused(format!(
                    "it is for a host with {what} {bound}, and this one has {what} {own}"
                ));
            }
        }
        let mut members = self
            .map
            .nodes
            .values()
            .filter(|known| known.membership != Membership::Gone);
        let replaced = self.replaced_by(hash);
        if let Some(other) = members.find(|known| known.name == node.name && Some(known.id.host()) != replaced) {
            return Err(name_taken(other, node));
        }
        let bad = |code: Code, why: String| WireError::new(code, format!("{why}; nothing was changed. {OTHER_PLACE}"));
        let rules = [
            check_label(&node.name),
            check_label(&node.zone),
            check_address(&node.address),
        ];
        if let Some(why) = rules.into_iter().find_map(Result::err) {
            return Err(bad(Code::BadRequest, why));
        }
        if let Some(other) = self.at_address(node, replaced) {
            return Err(bad(Code::Exists, address_taken(other)));
        }
        Ok(Host::New(self.new_id(&node.name)?, token.clone()))
    }

    /// The id of a new node. One whose name is spelt like an id gets that id: commands take both.
    fn new_id(&self, name: &str) -> Result<NodeId, WireError> {
        let next = self
            .map
            .nodes
            .keys()
            .rfind(|id| id.lane() == 0)
            .map_or(1, |last| last.0 + 1);
        let Some(wanted) = id_in(name) else {
            return Ok(NodeId(next));
        };
        let why = match self.map.nodes.get(&wanted) {
            Some(gone) => format!("{wanted} is the id of {}, and ids are not used again", gone.name),
            None if check_id(wanted).is_err() || wanted.0 > next + IDS_SKIPPED_MAX => {
                format!("`{name}` is spelt like an id, and ids go from 1 on; the next one is n{next}")
            }
            None => return Ok(wanted),
        };
        let text = format!("{why}; nothing was changed. Choose `n{next}`, or a name that is no id");
        Err(WireError::new(Code::Exists, text))
    }
}

/// Ids that a name may leave out; hosts that were numbered join in any order. Unit: ids.
const IDS_SKIPPED_MAX: u64 = 1_000;
/// What an operator does about a host that can't be where or what it says.
const OTHER_PLACE: &str = "Join with another --name, --zone or --listen; a dead node gives its address back with \
                           `isxctl node forget`, or once another has replaced it";

/// What the operator does about a token that is not accepted.
const NEW_TOKEN: &str = "Make a new one: isxctl token create";
