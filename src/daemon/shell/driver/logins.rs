//! What the driver does for callers over HTTP who have no certificate.
use super::Driver;
use crate::shell::clients::session::Session;
use isx_core::time::Clock;
use isx_protocol::request::Response;

impl Driver {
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
        let (login, login_ends_ms) = self.shared.access.link(&session.principal.name, ends_ms, clock.wall_ms);
        Response::Gateway {
            urls: self.shared.urls.clone(),
            login,
            login_ends_ms,
        }
    }
}
