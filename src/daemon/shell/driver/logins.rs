//! The driver's part in access control: tokens, console logins, and the checks that the core cannot make.
use super::Driver;
use crate::shell::clients::session::Session;
use isx_protocol::calls::Kind;
use isx_protocol::error::WireError;
use isx_protocol::request::Request;
use isx_protocol::request::Response;
use isx_state::time::Clock;

impl Driver {
    /// The core sees neither certificates nor the requests that the shell answers.
    pub(super) fn authorize(&mut self, session: &Session, request: &Request) -> Result<(), WireError> {
        if !self.node.access_list().revoked.is_empty() {
            self.shared.access.admit(&session.principal.name, session.fingerprint)?;
        }
        match request.call().kind {
            Kind::Local => self.node.authorize(&session.principal, request),
            _ => Ok(()),
        }
    }

    /// Gives the gateway the tokens of a new map. One that has come only in part keeps its old version, so they are also given when that `is_due`.
    pub(super) fn learn_tokens(&mut self, is_due: bool) {
        let map = self.node.map();
        let is_new = std::mem::replace(&mut self.tokens_version, map.version) != map.version;
        if (is_new || is_due) && map.version > 0 {
            self.shared.access.learn(&map.policy.http_tokens);
        }
    }

    /// The answer to `Request::Gateway`.
    pub(super) fn gateway(&self, session: &Session, clock: Clock) -> Response {
        let ends_ms = session.certificate().map_or(0, |facts| facts.validity.ends_ms);
        let (login, login_ends_ms) =
            self.shared
                .access
                .link(&session.principal.name, session.fingerprint, ends_ms, clock.wall_ms);
        Response::Gateway {
            urls: self.shared.urls.clone(),
            login,
            login_ends_ms,
        }
    }
}
