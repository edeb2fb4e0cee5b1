//! Bearer tokens for HTTP. They share their ids, revocation and expiry with join tokens, and neither kind counts as the other.
use super::Directory;
use super::rows::{put, remove};
use crate::rows::State;
use isx_protocol::error::{Code, WireError};
use isx_protocol::message::Role;
use isx_protocol::operator::Told;
use isx_protocol::request::Response;
use isx_protocol::token::{HttpToken, TOKENS_MAX, TokenHash, TokenId};
use isx_protocol::units::TOKEN_TTL;

pub(super) const RESTORED_TABLE: u8 = b'K';

impl Directory {
    /// All bearer tokens that have not ended.
    pub fn http_tokens(&self, wall_ms: u64) -> Vec<(TokenId, HttpToken)> {
        let valid = self
            .map
            .policy
            .http_tokens
            .iter()
            .filter(|(_, token)| token.ends_ms > wall_ms);
        valid.map(|(hash, token)| (hash.id(), token.clone())).collect()
    }

    /// Whether a token of either kind has this id.
    pub(super) fn has_token(&self, id: TokenId) -> bool {
        let mut hashes = self.tokens.keys().chain(self.map.policy.http_tokens.keys());
        hashes.any(|hash| hash.id() == id)
    }

    /// The role of a new token for this user.
    pub(super) fn token_role(&self, name: &str, wanted: Option<Role>) -> Result<Role, WireError> {
        let Some(user) = self.users.get(name).filter(|user| user.removed_ms.is_none()) else {
            return Err(WireError::new(
                Code::NoSuchUser,
                format!("user {name} does not exist or was removed"),
            ));
        };
        if wanted > Some(user.role) {
            let text = format!("a token for {name} cannot exceed that user's role, {:?}", user.role);
            return Err(WireError::new(Code::BadRequest, text.to_lowercase()));
        }
        Ok(wanted.unwrap_or(user.role))
    }

    pub(super) fn create_http_token(
        &mut self,
        hash: TokenHash,
        role: Role,
        ttl_s: u64,
        (by, user): (&str, Option<&str>),
        state: &mut dyn State,
    ) -> Response {
        let bad = |text: String| Response::Error(WireError::new(Code::BadRequest, text));
        let told = |token| Response::Told(Box::new(Told::HttpTokens(vec![(hash.id(), token)])));
        let ttl_ms = ttl_s.saturating_mul(1_000);
        if let Err(why) = TOKEN_TTL.check(ttl_ms) {
            return bad(format!("ttl: {why}"));
        }
        if !matches!(role, Role::Viewer | Role::Writer | Role::Admin) {
            return bad("a token's role is viewer, writer or admin".to_owned());
        }
        if let Some(known) = self.map.policy.http_tokens.get(&hash) {
            // The same order a second time.
            return told(known.clone());
        }
        if self.has_token(hash.id()) {
            return bad(format!("there is a token {} already; make another one", hash.id()));
        }
        if self.map.policy.http_tokens.len() >= TOKENS_MAX {
            return bad(format!(
                "there are {TOKENS_MAX} HTTP tokens; revoke some: isxctl token list"
            ));
        }
        let token = HttpToken {
            role,
            by: by.to_owned(),
            user: user.map(str::to_owned),
            made_ms: self.wall_ms,
            ends_ms: self.wall_ms.saturating_add(ttl_ms),
        };
        put(state, b'b', &hash.0, &(hash, &token));
        self.map.policy.http_tokens.insert(hash, token.clone());
        self.changed(state);
        told(token)
    }

    /// A token that this cluster has revoked since it was restored does not return.
    pub(super) fn restore_http_tokens(
        &mut self,
        tokens: &[(TokenHash, HttpToken)],
        state: &mut dyn State,
    ) -> Result<(), WireError> {
        let has_client_role = |token: &HttpToken| matches!(token.role, Role::Viewer | Role::Writer | Role::Admin);
        if self.unfinished_restore().is_none() {
            return Err(WireError::new(Code::OpConflict, "the restore has finished"));
        }
        if tokens.len() > TOKENS_MAX || !tokens.iter().all(|(_, token)| has_client_role(token)) {
            let text = format!("there can be {TOKENS_MAX} tokens, each for a viewer, a writer or an admin");
            return Err(WireError::new(Code::BadRequest, text));
        }
        let current = Vec::from_iter(tokens.iter().map(|&(hash, _)| hash));
        let earlier = std::mem::take(&mut self.restored_tokens);
        self.remove_http_tokens(|hash, _| earlier.contains(hash) && !current.contains(hash), state);
        for (hash, token) in tokens.iter().filter(|(hash, _)| !earlier.contains(hash)) {
            let is_allowed = |user| self.token_role(user, Some(token.role)).is_ok();
            if !self.has_token(hash.id()) && token.user().is_none_or(is_allowed) {
                put(state, b'b', &hash.0, &(hash, token));
                self.map.policy.http_tokens.insert(*hash, token.clone());
            }
        }
        self.end_orphaned_tokens(state);
        self.restored_tokens = current;
        put(state, RESTORED_TABLE, b"", &self.restored_tokens);
        self.changed(state);
        Ok(())
    }

    pub(super) fn remove_http_tokens(&mut self, goes: impl Fn(&TokenHash, &HttpToken) -> bool, state: &mut dyn State) {
        let tokens = &mut self.map.policy.http_tokens;
        let before = tokens.len();
        for (hash, _) in tokens.extract_if(.., |hash, token| goes(hash, token)) {
            remove(state, b'b', &hash.0);
        }
        if tokens.len() < before {
            self.changed(state);
        }
    }
}
