//! A listing's way through the shards of a service, for the client library and the HTTP gateway.
//!
//! It takes the service for ordered until a shard says otherwise. In a hashed one it goes through all entities, and leaves out those
//! whose keys are not wanted.
use crate::change::prefix_range;
use crate::error::Code;
use crate::id::base32;
use crate::key::{KeyOrder, KeyRange, Position};
use crate::request::{LIST_ITEMS_MAX, ListContent, ListItem, Request};

/// What is left of a listing.
#[derive(Debug, Clone)]
pub struct Listing {
    /// The keys that are wanted.
    keys: KeyRange,
    order: KeyOrder,
    /// Where the last page stopped.
    resume: Option<Position>,
    /// That is in an ordered service, and means nothing in a hashed one of the same name.
    was_ordered: bool,
    is_over: bool,
}

/// Before the continuation of a listing that goes shard by shard, and not in the order of keys.
pub const HASHED_CONTINUATION: &str = "h-";

/// Before a continuation that names an entity, and holds in both orders.
pub const ENTITY_CONTINUATION: &str = "k-";

impl Listing {
    /// Lists these keys from the first one on.
    pub fn new(keys: KeyRange) -> Self {
        Self {
            is_over: keys.start >= keys.end,
            keys,
            order: KeyOrder::Ordered,
            resume: None,
            was_ordered: false,
        }
    }

    /// Lists the keys with a prefix from `from` to before `to`, and continues after `token`, which [`bind`] may have marked.
    /// `None` if that is the continuation of another listing.
    pub fn of(
        service: &str,
        (prefix, from, to): (&str, &str, Option<&str>),
        token: Option<&str>,
        token_prefix: &str,
    ) -> Option<Self> {
        let mut keys = prefix_range(service, prefix);
        keys.start = keys.start.max(Position::new(service, from));
        if let Some(key) = to {
            keys.end = keys.end.min(Position::new(service, key));
        }
        let Some(token) = token else {
            return Some(Self::new(keys));
        };
        let resumed = Self::new(keys).resume(unbind(token, &scope(prefix, from, to))?, token_prefix)?;
        // A program chooses the entity that such a continuation names.
        (resumed.is_in_range() || token.starts_with(ENTITY_CONTINUATION) && !token_prefix.is_empty()).then_some(resumed)
    }

    /// Goes on where [`Listing::continuation`] says, with the same `prefix`. `None` if the text is none of this service.
    pub fn resume(mut self, text: &str, prefix: &str) -> Option<Self> {
        let starts = [HASHED_CONTINUATION, ENTITY_CONTINUATION, prefix];
        let start = starts.into_iter().find(|start| text.starts_with(start))?;
        let at = Position(base32().decode(&text.as_bytes()[start.len()..]).ok()?.into());
        self.was_ordered = start == prefix;
        (at.parts().0 == self.keys.service()).then(|| {
            self.go_on(Some(at));
            self
        })
    }

    /// Whether a page of these keys can have stopped where it goes on.
    pub fn is_in_range(&self) -> bool {
        let is_inside = |at: &Position| at.is_hashed() || self.keys.start <= *at && *at <= self.keys.end;
        self.resume.as_ref().is_none_or(is_inside)
    }

    /// Where to go on, as text; `None` at the end. `prefix` begins that of an ordered service.
    pub fn continuation(&self, prefix: &str) -> Option<String> {
        let range = self.left()?;
        Some(continuation_at(&range.start, prefix))
    }

    /// Asks for up to `room` more entities; `None` at the end.
    pub fn request(&self, room: u32, documents: bool) -> Option<Request> {
        let KeyRange { start, end } = self.left()?;
        Some(Request::List {
            from: start,
            to: end,
            limit: if self.is_filtered() {
                LIST_ITEMS_MAX
            } else {
                room.min(LIST_ITEMS_MAX)
            },
            content: ListContent::with_documents(documents),
        })
    }

    /// Whether answers hold entities that are not wanted.
    pub fn is_filtered(&self) -> bool {
        self.order == KeyOrder::Hashed && self.keys != KeyRange::all_of(self.keys.service())
    }

    /// Takes in a refusal. True if the next request is another one.
    pub fn refused(&mut self, code: Code) -> bool {
        code == Code::OtherKeyOrder
            && !self.was_ordered
            && std::mem::replace(&mut self.order, KeyOrder::Hashed) == KeyOrder::Ordered
    }

    /// Takes in an answer, and returns up to `room` of its items that are wanted.
    pub fn took(&mut self, mut items: Vec<ListItem>, mut next: Option<Position>, room: u32) -> Vec<ListItem> {
        if self.order == KeyOrder::Hashed {
            let service = self.keys.service();
            items.retain(|item| self.keys.contains(&Position::new(service, &item.key)));
            if let Some(surplus) = items.get(room as usize) {
                next = Some(self.order.position(service, &surplus.key));
                items.truncate(room as usize);
            }
        }
        self.go_on(next);
        items
    }

    fn go_on(&mut self, at: Option<Position>) {
        if at.as_ref().is_some_and(Position::is_hashed) {
            self.order = KeyOrder::Hashed;
        }
        self.is_over |= at.is_none();
        self.resume = at;
    }

    fn left(&self) -> Option<KeyRange> {
        let mut left = match self.order {
            KeyOrder::Ordered => self.keys.clone(),
            KeyOrder::Hashed => KeyRange::all_of(self.keys.service()),
        };
        if let Some(resume) = &self.resume {
            left.start = left.start.max(self.order.place(resume.clone()));
        }
        (!self.is_over && left.start < left.end).then_some(left)
    }
}

/// Identifies the keys of a listing, for [`bind`]. It is empty for all keys.
pub fn scope(prefix: &str, from: &str, to: Option<&str>) -> String {
    match (prefix, from, to) {
        ("", "", None) => String::new(),
        _ => format!("{prefix}\0{from}\0{}", to.unwrap_or("\0")),
    }
}

/// Marks a continuation as that of a listing which leaves entities out. In another listing, it would skip those.
pub fn bind(token: String, scope: &str) -> String {
    match scope {
        "" => token,
        _ => format!("{token}.{:08x}", crc32c::crc32c(scope.as_bytes())),
    }
}

/// Reverses [`bind`]. `None` if the continuation is bound to another scope.
pub fn unbind<'t>(token: &'t str, scope: &str) -> Option<&'t str> {
    match token.rsplit_once('.') {
        Some((plain, _)) => (bind(plain.to_owned(), scope) == token).then_some(plain),
        None => Some(token),
    }
}

/// The continuation that begins at a position. `prefix` begins it unless that is a place in a hashed service.
pub fn continuation_at(position: &Position, prefix: &str) -> String {
    let prefix = if position.is_hashed() {
        HASHED_CONTINUATION
    } else {
        prefix
    };
    format!("{prefix}{}", base32().encode(&position.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::even_hashes;

    /// One page from a service of three shards, as their leaders would answer.
    fn page(order: KeyOrder, mut listing: Listing, mut room: u32) -> Result<(Vec<String>, Option<String>), Code> {
        let names = match order {
            KeyOrder::Ordered => vec!["k3".to_owned(), "k70".to_owned()],
            KeyOrder::Hashed => even_hashes(3),
        };
        let all = KeyRange::all_of("s");
        let cuts = names.iter().map(|name| order.cut("s", name));
        let bounds: Vec<Position> = [all.start].into_iter().chain(cuts).chain([all.end]).collect();
        let mut places: Vec<Position> = (0..100).map(|n| order.position("s", &format!("k{n}"))).collect();
        places.sort();
        let mut keys = Vec::new();
        while let Some(Request::List { from, to, limit, .. }) = listing.request(room, false).filter(|_| room > 0) {
            let range = |pair: &[Position]| KeyRange {
                start: pair[0].clone(),
                end: pair[1].clone(),
            };
            let shard = bounds
                .windows(2)
                .map(range)
                .find(|shard| shard.contains(&from))
                .expect("one");
            match shard.check_bound(&from).and(shard.check_bound(&to)) {
                Err(error) if listing.refused(error.code) => continue,
                other => other.map_err(|error| error.code)?,
            }
            let end = shard.end.min(to.clone());
            let mut inside = places.iter().filter(|place| (&from..&end).contains(place));
            let item = |place: &Position| ListItem {
                key: place.parts().1.expect("a key").to_owned(),
                version: 1,
                updated_ms: 0,
                bytes: 0,
                document: Default::default(),
                extras: None,
                expires_ms: None,
            };
            let items = inside.by_ref().take(limit as usize).map(item).collect();
            let next = inside.next().or((end < to).then_some(&end)).cloned();
            let items = listing.took(items, next, room);
            room -= items.len() as u32;
            keys.extend(items.into_iter().map(|item| item.key));
        }
        Ok((keys, listing.continuation("c-")))
    }

    #[test]
    fn pages_hold_each_wanted_key_once_in_both_orders() {
        for order in [KeyOrder::Ordered, KeyOrder::Hashed] {
            for (prefix, room) in [("", 7), ("", 1_000), ("k", 1), ("k7", 3), ("k99", 1), ("x", 5)] {
                let first = Listing::new(prefix_range("s", prefix));
                let (mut all, mut next) = page(order, first.clone(), room).expect("answered");
                while let Some(text) = next {
                    assert_eq!(text.starts_with(HASHED_CONTINUATION), order == KeyOrder::Hashed);
                    let (keys, behind) =
                        page(order, first.clone().resume(&text, "c-").expect("its own"), room).expect("answered");
                    all.extend(keys);
                    next = behind;
                }
                let mut wanted: Vec<String> = (0..100)
                    .map(|n| format!("k{n}"))
                    .filter(|key| key.starts_with(prefix))
                    .collect();
                wanted.sort_by_key(|key| order.position("s", key));
                assert_eq!(all, wanted, "{order:?} {prefix}");
            }
        }
    }

    /// The service was dropped and made anew between two pages.
    #[test]
    fn a_continuation_of_the_other_order_is_refused() {
        for (before, now) in [
            (KeyOrder::Ordered, KeyOrder::Hashed),
            (KeyOrder::Hashed, KeyOrder::Ordered),
        ] {
            let first = Listing::new(KeyRange::all_of("s"));
            let (_, next) = page(before, first.clone(), 5).expect("answered");
            let second = first.resume(&next.expect("more"), "c-").expect("well-formed");
            assert_eq!(page(now, second, 5), Err(Code::OtherKeyOrder));
        }
    }
}
