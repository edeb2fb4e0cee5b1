//! Answers `Request::List`: the entities of one shard in order.
use std::collections::BTreeSet;

use bytes::Bytes;
use isx_protocol::error::{Code, WireError};
use isx_protocol::key::{KeyOrder, KeyRange, Position};
use isx_protocol::request::{LIST_BYTES_MAX, ListItem, Response};
use isx_protocol::schema::{included, index};

use super::serve::Reader;
use isx_protocol::request::ListContent;
use isx_state::entity::document::head::Head;
use isx_state::entity::write::reinstate;
use isx_state::rows::StateError;
use isx_state::rules::judge_to_read;

impl Reader<'_> {
    pub(super) fn list(
        &self,
        from: &Position,
        to: &Position,
        limit: u32,
        content: ListContent,
    ) -> Result<Response, StateError> {
        let range = &self.replica.shard.range;
        if let Err(error) = range.check_bound(from).and(range.check_bound(to)) {
            return Ok(Response::Error(error));
        }
        let rules = (content == ListContent::States)
            .then(|| judge_to_read(self.replica, self.config.tells_messages))
            .transpose()?;
        let mut result = Ok(());
        let page = self.page(from, to, limit, false, |key, head| {
            let extras = rules.as_ref().and_then(|rules| {
                let entity = self.replica.order().position(range.service(), key);
                reinstate::extras(&entity, &head, rules, self.rows).unwrap_or_else(|error| {
                    result = Err(error);
                    None
                })
            });
            head.exists.then(|| ListItem {
                extras: extras.map(Box::new),
                ..item(key, head, content != ListContent::Keys)
            })
        });
        result.and(page)
    }

    pub(super) fn scan(
        &self,
        from: &Position,
        to: &Position,
        limit: u32,
        backward: bool,
    ) -> Result<Response, StateError> {
        let range = &self.replica.shard.range;
        if range.order() == KeyOrder::Hashed {
            let text = format!("{} is hashed, so it cannot be read in key order", range.service());
            return Ok(Response::Error(WireError::new(Code::OtherKeyOrder, text)));
        }
        let is_index = index::parts(range.service()).is_some();
        let mut nominated = BTreeSet::new();
        self.page(from, to, limit, backward, |key, head| {
            let is_new = nominated.insert(index::entity_of(key).unwrap_or(key).to_owned());
            let has_fields = is_index && included::decode_entry(&head.document).is_some();
            (head.exists || is_new).then(|| item(key, head, has_fields))
        })
    }

    fn page(
        &self,
        from: &Position,
        to: &Position,
        limit: u32,
        backward: bool,
        mut select: impl FnMut(&str, Head) -> Option<ListItem>,
    ) -> Result<Response, StateError> {
        let shard = &self.replica.shard.range;
        let (start, end) = (from.max(&shard.start), to.min(&shard.end));
        let (range, mut items, mut bytes) = (
            KeyRange {
                start: start.clone(),
                end: end.clone(),
            },
            Vec::new(),
            0,
        );
        let stop = self
            .replica
            .walk_heads(range, backward, self.clock.wall_ms, self.rows, &mut |position, head| {
                let Some(item) = position.parts().1.and_then(|key| select(key, head)) else {
                    return true;
                };
                let fits = items.len() < limit as usize && bytes < LIST_BYTES_MAX;
                bytes += item.document.len()
                    + item.key.len()
                    + 32
                    + item.extras.as_ref().map_or(0, isx_protocol::codec::length);
                items.extend(fits.then_some(item));
                fits
            })?;
        let next = stop.unwrap_or_else(|| if backward { start } else { end }.clone());
        let has_more = if backward { next > *from } else { next < *to };
        Ok(Response::Listed {
            items,
            next: has_more.then_some(next),
        })
    }
}

fn item(key: &str, head: Head, with_document: bool) -> ListItem {
    ListItem {
        key: key.to_owned(),
        version: head.version,
        updated_ms: head.updated_ms,
        bytes: head.document.len() as u32,
        document: if with_document { head.document } else { Bytes::new() },
        expires_ms: head.expires.map(|expires| expires.wall_ms),
        extras: None,
    }
}
