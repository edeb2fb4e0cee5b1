//! The directory's [retention times](isx_protocol::reclaim::Retention). They are one row, written from feature level 2 on.
use isx_protocol::error::{Code, WireError};
use isx_protocol::request::Response;
use isx_protocol::schema::index;
use isx_protocol::units::span_text;

use super::Directory;
use super::rows::put;
use crate::rows::State;

pub(super) const TABLE: u8 = b'T';

impl Directory {
    pub(super) fn order_retention(
        &mut self,
        service: &str,
        after_ms: Option<u64>,
        by: &str,
        state: &mut dyn State,
    ) -> Response {
        if let Some((owner, _)) = index::parts(service) {
            let text = format!("{service} is an index, and follows the setting of {owner}");
            return Response::Error(WireError::new(Code::BadRequest, text));
        }
        if !self.map.services.contains_key(service) {
            return Response::Error(WireError::new(
                Code::NoService,
                format!("there is no service `{service}`"),
            ));
        }
        if self.set_retention(service, after_ms, state) {
            let after = after_ms.map_or_else(|| "never".to_owned(), span_text);
            self.configured(format!("{by} set reclaim-after of {service} to {after}"), state);
        }
        Response::Asked
    }

    /// Returns whether that is a change.
    pub(super) fn set_retention(&mut self, service: &str, after_ms: Option<u64>, state: &mut dyn State) -> bool {
        let before = match after_ms {
            Some(after_ms) => self.retention.services.insert(service.to_owned(), after_ms),
            None => self.retention.services.remove(service),
        };
        if before != after_ms {
            self.changed(state);
            self.retention.version = self.map.version;
            put(state, TABLE, b"", &self.retention);
        }
        before != after_ms
    }
}
