//! Keys and key ranges.
//!
//! An entity is named by its service and its key. Both are restricted so that plain byte order is the order an
//! operator expects: neither may hold a control character, so a zero byte can end each part.
//!
//! ```text
//! position of an entity   campaign 00 c-1001             what ranges are made of
//! row of an entity        campaign 00 c-1001 00 kind ..  what the state file holds
//! ```
//! Everything an entity owns lies between its position and the next entity's, so a shard boundary (a position)
//! never divides an entity, and a split or merge moves no data.
//!
//! What an entity has still to do (messages to send, timers) lies in a second space, in the same order, so that a shard
//! finds its work without reading its entities:
//!
//! ```text
//! work of an entity       02 campaign 00 c-1001 00 kind ..
//! ```
//!
//! A service whose [order](KeyOrder) is hashed has the hash of each key before the key:
//!
//! ```text
//! boundary                click 00 1f #80000000
//! place of an entity      click 00 1f #5b216de8 c-1001
//! name of the entity      click 00 c-1001
//! ```
//! Only an entity's own shard uses its *place*. Requests, messages and rows of other entities use its *name*, so that no sender needs to know the
//! receiver's order. In an ordered service the two are the same.
use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::{Code, WireError};

/// Longest service name. Unit: bytes.
pub const SERVICE_NAME_BYTES_MAX: usize = 63;
/// Longest entity key. Unit: bytes.
pub const ENTITY_KEY_BYTES_MAX: usize = 512;

/// Why a service name or an entity key is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// Not `[a-z][a-z0-9_-]*`, or too long.
    #[error(
        "`{0}` is not a service name: 1 to {SERVICE_NAME_BYTES_MAX} characters, a to z, 0 to 9, `_` and `-`, a letter first"
    )]
    Service(String),
    /// Empty or too long.
    #[error("an entity key has 1 to {ENTITY_KEY_BYTES_MAX} bytes; this one has {0}")]
    Length(usize),
    /// A control character.
    #[error("an entity key holds no control characters; this one has one at byte {0}")]
    Control(usize),
}

/// Checks a service name.
pub fn check_service(service: &str) -> Result<(), KeyError> {
    let rest = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_' || b == b'-';
    if service.len() <= SERVICE_NAME_BYTES_MAX
        && service.bytes().next().is_some_and(|b| b.is_ascii_lowercase())
        && service.bytes().all(rest)
    {
        Ok(())
    } else {
        Err(KeyError::Service(service.to_owned()))
    }
}

/// Checks an entity key.
pub fn check_entity_key(key: &str) -> Result<(), KeyError> {
    check_key(key, ENTITY_KEY_BYTES_MAX)
}

/// Checks a key that may have so many bytes.
pub fn check_key(key: &str, bytes_max: usize) -> Result<(), KeyError> {
    if key.is_empty() || key.len() > bytes_max {
        return Err(KeyError::Length(key.len()));
    }
    match key.bytes().position(|b| b < 0x20 || b == 0x7f) {
        Some(at) => Err(KeyError::Control(at)),
        None => Ok(()),
    }
}

/// How the entities of a service are spread over its shards.
///
/// It is stored nowhere but in the boundaries between the shards, so a hashed service has two shards at least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum KeyOrder {
    /// By key.
    #[default]
    Ordered,
    /// By a hash of the key.
    Hashed,
}

impl KeyOrder {
    /// That of a new service with these boundaries.
    pub fn of(cuts: &[Position]) -> Self {
        match cuts.first().is_some_and(Position::is_hashed) {
            true => KeyOrder::Hashed,
            false => KeyOrder::Ordered,
        }
    }

    /// As `service create --key-order` takes it.
    pub fn name(self) -> &'static str {
        match self {
            KeyOrder::Ordered => "ordered",
            KeyOrder::Hashed => "hashed",
        }
    }

    /// The place of an entity.
    pub fn position(self, service: &str, key: &str) -> Position {
        self.place(Position::new(service, key))
    }

    /// The place of the entity with this name, or what lies just behind it. Places and boundaries stay as they are.
    pub fn place(self, position: Position) -> Position {
        if self == KeyOrder::Ordered || !position.has_plain_key() {
            return position;
        }
        let (service, key) = position.0.split_at(position.key_at());
        let boundary = format!("#{:08x}", hash(key.strip_suffix(&[1]).unwrap_or(key)));
        Position([service, &[HASHED], boundary.as_bytes(), key].concat().into())
    }

    /// The name of a boundary just before this key. Such names sort as their boundaries do.
    pub fn cut_before(self, key: &str) -> String {
        match self {
            KeyOrder::Ordered => key.to_owned(),
            KeyOrder::Hashed => format!("#{:08x}", hash(key.as_bytes())),
        }
    }

    /// The boundary with this name, as [`Position::parts`] gives it. Any other text means the boundary before that key.
    pub fn cut(self, service: &str, name: &str) -> Position {
        match self {
            KeyOrder::Ordered => Position::new(service, name),
            KeyOrder::Hashed if is_boundary(name.as_bytes()) => {
                Position::new(service, &format!("{}{name}", HASHED as char))
            }
            KeyOrder::Hashed => self.cut(service, &self.cut_before(name)),
        }
    }
}

/// Names of the boundaries that cut a hashed service into so many equal parts.
pub fn even_hashes(parts: u32) -> Vec<String> {
    let name = |part: u32| format!("#{:08x}", (u64::from(part) << 32) / u64::from(parts));
    (1..parts).map(name).collect()
}

/// Before a hash. No key holds it.
const HASHED: u8 = 0x1f;
/// `#` and eight hexadecimal digits. Unit: bytes.
const BOUNDARY_BYTES: usize = 9;

/// Part of the format. CRC-32C is linear, so the finalizer of MurmurHash3 follows it: similar keys must not stay near each other.
fn hash(key: &[u8]) -> u32 {
    let mix = |hash: u32, (shift, factor): (u32, u32)| (hash ^ hash >> shift).wrapping_mul(factor);
    let steps = [(16, 0x85eb_ca6b), (13, 0xc2b2_ae35), (16, 1)];
    steps.into_iter().fold(crc32c::crc32c(key), mix)
}

fn is_boundary(name: &[u8]) -> bool {
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    name.len() == BOUNDARY_BYTES && name[0] == b'#' && name[1..].iter().all(is_digit)
}

/// Bytes that sort just below `end`. No shard boundary lies between the two, because keys never contain 0xff.
pub fn just_below(end: &[u8]) -> Bytes {
    match end.split_last() {
        Some((&last, rest)) if last > 0 => [rest, &[last - 1, 0xff]].concat().into(),
        Some((_, rest)) => Bytes::copy_from_slice(rest),
        None => Bytes::new(),
    }
}

/// Of shards by their first positions, the one that may hold a position.
pub fn last_at<'m, V>(by_start: &'m BTreeMap<Position, V>, position: &Position) -> Option<&'m V> {
    let (start, found) = by_start.range(..=position).next_back()?;
    // A name sorts behind all places of its service.
    if start.is_hashed() && position.has_plain_key() {
        let place = KeyOrder::Hashed.place(position.clone());
        return by_start.range(..=place).next_back().map(|(_, found)| found);
    }
    Some(found)
}

/// Where an entity lies in the order of all entities: service, zero byte, key. Also a boundary between shards.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Position(pub Bytes);

impl Position {
    /// The position of `key` in `service`; the empty key is the start of the service.
    pub fn new(service: &str, key: &str) -> Self {
        let mut bytes = Vec::with_capacity(service.len() + 1 + key.len());
        bytes.extend_from_slice(service.as_bytes());
        bytes.push(0);
        bytes.extend_from_slice(key.as_bytes());
        Self(bytes.into())
    }

    /// The position behind every entity of `service`.
    pub fn end_of(service: &str) -> Self {
        let mut bytes = Vec::with_capacity(service.len() + 1);
        bytes.extend_from_slice(service.as_bytes());
        bytes.push(1);
        Self(bytes.into())
    }

    /// The service this position belongs to, and the key (empty at the start of the service, `None` at its end). Of a boundary between hashes it
    /// gives the name.
    pub fn parts(&self) -> (&str, Option<&str>) {
        let at = self.key_at() - 1;
        let service = std::str::from_utf8(&self.0[..at]).unwrap_or("?");
        let key = match &self.0[at..] {
            [0, HASHED, rest @ ..] if rest.len() > BOUNDARY_BYTES => &rest[BOUNDARY_BYTES..],
            [0, HASHED, name @ ..] if is_boundary(name) => name,
            [0, key @ ..] => key,
            _ => return (service, None),
        };
        (service, Some(std::str::from_utf8(key).unwrap_or("?")))
    }

    /// The name of the entity at this place.
    pub fn name(&self) -> Self {
        match self.parts() {
            (service, Some(key)) if self.is_hashed() => Self::new(service, key),
            _ => self.clone(),
        }
    }

    /// Whether it is a place or a boundary in a hashed service.
    pub fn is_hashed(&self) -> bool {
        self.0[self.key_at() - 1..].starts_with(&[0, HASHED])
    }

    /// Whether it has a key, and no hash before that.
    pub fn has_plain_key(&self) -> bool {
        matches!(self.0[self.key_at() - 1..], [0, first, ..] if first != HASHED)
    }

    /// Whether a service of this order may be cut here.
    pub fn is_cut_in(&self, order: KeyOrder) -> bool {
        match order {
            KeyOrder::Ordered => !self.is_hashed(),
            // No key lies before the first hash.
            KeyOrder::Hashed => {
                self.is_hashed() && is_boundary(&self.0[self.key_at() + 1..]) && !self.0.ends_with(b"#00000000")
            }
        }
    }

    /// One more than the length of the service's name.
    fn key_at(&self) -> usize {
        self.0.iter().position(|&b| b <= 1).unwrap_or(self.0.len()) + 1
    }

    /// The first position behind the entity at this one: where a listing goes on.
    pub fn successor(&self) -> Self {
        let mut bytes = Vec::with_capacity(self.0.len() + 1);
        bytes.extend_from_slice(&self.0);
        bytes.push(1);
        Self(bytes.into())
    }
}

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.parts() {
            (service, Some("")) => write!(f, "{service}/start"),
            (service, Some(key)) => write!(f, "{service}/{}", key.escape_debug()),
            (service, None) => write!(f, "{service}/end"),
        }
    }
}

/// A half-open range of positions within one service: `start` is inside, `end` is not.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct KeyRange {
    /// First position inside.
    pub start: Position,
    /// First position behind.
    pub end: Position,
}

impl KeyRange {
    /// All entities of `service`.
    pub fn all_of(service: &str) -> Self {
        Self {
            start: Position::new(service, ""),
            end: Position::end_of(service),
        }
    }

    /// The order of its service, if it is a shard's range or a part of one.
    pub fn order(&self) -> KeyOrder {
        match self.start.is_hashed() || self.end.is_hashed() {
            true => KeyOrder::Hashed,
            false => KeyOrder::Ordered,
        }
    }

    /// Whether the range holds `position`, which may be a name or a place.
    pub fn contains(&self, position: &Position) -> bool {
        if self.order() == KeyOrder::Hashed && position.has_plain_key() {
            return self.contains(&KeyOrder::Hashed.place(position.clone()));
        }
        self.start <= *position && *position < self.end
    }

    /// The boundary with this name, see [`KeyOrder::cut`].
    pub fn cut(&self, name: &str) -> Position {
        self.order().cut(self.service(), name)
    }

    /// Refuses a bound of a listing or a watch that has no meaning in this shard's order.
    pub fn check_bound(&self, bound: &Position) -> Result<(), WireError> {
        let order = self.order();
        let is_foreign = match order {
            KeyOrder::Ordered => bound.is_hashed(),
            KeyOrder::Hashed => bound.has_plain_key(),
        };
        if is_foreign {
            let (service, order) = (self.service(), order.name());
            let text = format!("{service} is {order}, and this range, continuation or token is for another key order");
            return Err(WireError::new(Code::OtherKeyOrder, text));
        }
        Ok(())
    }

    /// Why this range and its right neighbour can't become one, if it is because of their order.
    pub fn keeps_order_with(&self, right: &KeyRange) -> Result<(), String> {
        if self.order() == KeyOrder::Hashed && !self.start.is_hashed() && !right.end.is_hashed() {
            return Err(format!(
                "the keys of {} are hashed, so it keeps two shards at least",
                self.service()
            ));
        }
        Ok(())
    }

    /// Whether the two ranges share a position.
    pub fn overlaps(&self, other: &KeyRange) -> bool {
        self.start < other.end && other.start < self.end
    }

    /// Both halves of the range cut at `at`, or `None` where that would leave one empty or change the order.
    pub fn split(&self, at: &Position) -> Option<(KeyRange, KeyRange)> {
        if self.start < *at && *at < self.end && at.is_cut_in(self.order()) {
            let left = KeyRange {
                start: self.start.clone(),
                end: at.clone(),
            };
            let right = KeyRange {
                start: at.clone(),
                end: self.end.clone(),
            };
            Some((left, right))
        } else {
            None
        }
    }

    /// Where the rows of the range's entities lie, first and last excluded: their work, then all else.
    pub fn row_ranges(&self) -> [(Bytes, Bytes); 2] {
        [
            (work_start(&self.start), work_start(&self.end)),
            (self.start.0.clone(), self.end.0.clone()),
        ]
    }

    /// The same in key order, without empty ones.
    pub fn row_ranges_sorted(&self) -> Vec<(Bytes, Bytes)> {
        let mut ranges = Vec::from(self.row_ranges());
        ranges.retain(|(start, end)| start < end);
        // The directory's rows lie before all work rows.
        ranges.sort();
        ranges
    }

    /// The service the range belongs to.
    pub fn service(&self) -> &str {
        self.start.parts().0
    }
}

impl fmt::Debug for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{} .. {})", self.start, self.end)
    }
}

/// What a row of an entity holds. The byte is part of the row's key; numbers are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum RowKind {
    /// Version, document, latest requests.
    Head = 1,
    /// Requests older than those in the head, remembered until the dedup window has passed.
    Request = 2,
    /// A row of the directory, which has no entities.
    Directory = 3,
    /// What an entity has had from one sender; rest: the sender.
    Source = 4,
    /// An entity that this one keeps a list of: its children by relation, the members of an index.
    Relation = 5,
    /// A tentative operation.
    Tentative = 6,
    /// The latest messages of an entity that their receivers refused.
    Rejected = 7,
    /// A message that its receiver refused and that is parked; rest: the receiver, then the message's session and number.
    Parked = 8,
    /// Where a shard begins: an entry of its log that was skipped; rest: the shard, then the index.
    Skipped = 9,
    /// The messages in an entity's inbox, and its named timers.
    Queued = 10,
    /// Work: the header of an inbox that is not empty.
    Inbox = 15,
    /// Work: how many messages an entity has outstanding.
    Tally = 16,
    /// Work: an entity's open session with one receiver; rest: the receiver.
    Partner = 17,
    /// Work: something to be done at a time of the shard's clock.
    Timer = 18,
    /// Work: a message that is not known to be applied; rest: the receiver, then the message's number.
    Outbox = 19,
    /// Work: what several messages of one change bring, once for all of them; rest: its number.
    Body = 20,
    /// Work: how many messages still refer to a [`RowKind::Body`]; rest: its number.
    BodyUses = 21,
    /// A message that a parent sends to its children in pages. Not a work row.
    Broadcast = 22,
}

impl RowKind {
    /// The kind with this byte.
    pub fn of(byte: u8) -> Option<Self> {
        use RowKind::*;
        let all = [
            Head, Request, Directory, Source, Relation, Tentative, Rejected, Parked, Skipped, Tally, Partner, Timer,
            Outbox, Body, BodyUses, Broadcast, Queued, Inbox,
        ];
        all.into_iter().find(|&kind| kind as u8 == byte)
    }
}

/// The rest of a row that an entity has about the entity at `other`. Rows of one kind lie in the order of the others'
/// positions.
pub fn partner_rest(other: &Position) -> Vec<u8> {
    let mut rest = Vec::with_capacity(other.0.len() + 9);
    rest.extend_from_slice(&other.0);
    rest.push(0);
    rest
}

/// The rest of a row about the message `number` to or from the entity at `other`.
pub fn message_rest(other: &Position, number: u64) -> Vec<u8> {
    let mut rest = partner_rest(other);
    rest.extend_from_slice(&number.to_be_bytes());
    rest
}

/// Splits what [`partner_rest`] or [`message_rest`] made into the other's position and what follows it.
pub fn split_partner_rest(rest: &Bytes) -> Option<(Position, Bytes)> {
    let first = rest.iter().position(|&b| b == 0)?;
    let second = first + 1 + rest[first + 1..].iter().position(|&b| b == 0)?;
    Some((Position(rest.slice(..second)), rest.slice(second + 1..)))
}

/// First byte of the rows of the work space. No service name and no row of the directory begins with it.
const WORK: u8 = 2;

/// Where the work of the entities from `position` on begins.
pub fn work_start(position: &Position) -> Bytes {
    [&[WORK], position.0.as_ref()].concat().into()
}

/// The key of a row in the work space: something that the entity at `position` has still to do.
pub fn work_key(position: &Position, kind: RowKind, rest: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(position.0.len() + 3 + rest.len());
    bytes.push(WORK);
    bytes.extend_from_slice(&position.0);
    bytes.push(0);
    bytes.push(kind as u8);
    bytes.extend_from_slice(rest);
    bytes.into()
}

/// The key of a row of the entity at `position`.
pub fn row_key(position: &Position, kind: RowKind, rest: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(position.0.len() + 2 + rest.len());
    bytes.extend_from_slice(&position.0);
    bytes.push(0);
    bytes.push(kind as u8);
    bytes.extend_from_slice(rest);
    bytes.into()
}

/// Splits a row key of either space into position, kind byte and rest; `None` where it is not one.
pub fn split_row_key(row: &Bytes) -> Option<(Position, u8, Bytes)> {
    let row = match row.first() {
        Some(&WORK) => &row.slice(1..),
        _ => row,
    };
    let first = row.iter().position(|&b| b == 0)?;
    let second = first + 1 + row[first + 1..].iter().position(|&b| b == 0)?;
    let kind = *row.get(second + 1)?;
    Some((Position(row.slice(..second)), kind, row.slice(second + 2..)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked() {
        assert!(check_service("campaign").is_ok());
        for bad in ["", "Campaign", "1st", "a b", "a/b", &"x".repeat(64)] {
            assert!(check_service(bad).is_err(), "{bad}");
        }
        assert!(check_entity_key("c-1001").is_ok());
        assert!(check_entity_key("grüße").is_ok());
        assert_eq!(check_entity_key("a\nb"), Err(KeyError::Control(1)));
        assert_eq!(check_entity_key(""), Err(KeyError::Length(0)));
        assert!(check_entity_key(&"x".repeat(513)).is_err());
    }

    #[test]
    fn rows_of_an_entity_lie_between_its_position_and_its_successor() {
        let keys = ["a", "a b", "a-", "ab", "b", "grüße"];
        for pair in keys.windows(2) {
            let (low, high) = (Position::new("campaign", pair[0]), Position::new("campaign", pair[1]));
            let row = row_key(&low, RowKind::Request, &[0xff; 20]);
            assert!(low.0 < row && row < low.successor().0 && row < high.0, "{pair:?}");
            assert!(low.successor() <= high, "{pair:?}");
        }
    }

    #[test]
    fn a_row_key_comes_apart_again() {
        let position = Position::new("campaign", "c-1");
        let row = row_key(&position, RowKind::Request, b"\0\0x");
        assert_eq!(
            split_row_key(&row),
            Some((position.clone(), 2, Bytes::from_static(b"\0\0x")))
        );
        let work = work_key(&position, RowKind::Request, b"\0\0x");
        assert_eq!(split_row_key(&work), Some((position, 2, Bytes::from_static(b"\0\0x"))));
    }

    #[test]
    fn rows_about_others_lie_in_the_order_of_the_others_and_of_the_numbers() {
        let mine = Position::new("campaign", "c-1");
        let others = [
            ("campaign", "a"),
            ("campaign", "a b"),
            ("campaign", "ab"),
            ("profile", "a"),
        ];
        let mut rows = Vec::new();
        for (service, key) in others {
            let other = Position::new(service, key);
            for number in [1, 255, 256, u64::MAX] {
                let row = work_key(&mine, RowKind::Outbox, &message_rest(&other, number));
                let (position, kind, rest) = split_row_key(&row).expect("a row");
                assert_eq!((position, kind), (mine.clone(), RowKind::Outbox as u8));
                let (found, number_bytes) = split_partner_rest(&rest).expect("about another");
                assert_eq!(
                    (found, number_bytes.as_ref()),
                    (other.clone(), &number.to_be_bytes()[..])
                );
                rows.push(row);
            }
        }
        assert!(rows.is_sorted());
    }

    #[test]
    fn both_kinds_of_rows_lie_in_the_ranges_of_their_shard_and_in_no_other() {
        let all = KeyRange::all_of("campaign");
        let (left, right) = all.split(&Position::new("campaign", "m")).expect("inside");
        for key in ["a", "lzz", "m", "z"] {
            let position = Position::new("campaign", key);
            for row in [
                row_key(&position, RowKind::Head, b"x"),
                work_key(&position, RowKind::Head, b"x"),
            ] {
                let holds = |range: &KeyRange| {
                    let within = |(start, end): &(Bytes, Bytes)| *start <= row && row < *end;
                    range.row_ranges().iter().filter(|range| within(range)).count()
                };
                assert_eq!(holds(&all), 1);
                assert_eq!(holds(&left), usize::from(left.contains(&position)), "{key}");
                assert_eq!(holds(&right), usize::from(right.contains(&position)), "{key}");
            }
        }
    }

    fn hashed_ranges(parts: u32) -> Vec<KeyRange> {
        let cuts = even_hashes(parts)
            .into_iter()
            .map(|name| KeyOrder::Hashed.cut("click", &name));
        let all = KeyRange::all_of("click");
        let bounds: Vec<Position> = [all.start].into_iter().chain(cuts).chain([all.end]).collect();
        let range = |pair: &[Position]| KeyRange {
            start: pair[0].clone(),
            end: pair[1].clone(),
        };
        bounds.windows(2).map(range).collect()
    }

    #[test]
    fn keys_in_sequence_spread_over_hashed_shards() {
        let ranges = hashed_ranges(8);
        let by_start: BTreeMap<Position, usize> = ranges.iter().map(|range| range.start.clone()).zip(0..).collect();
        let mut counts = [0; 8];
        for n in 0..4_000 {
            let name = Position::new("click", &format!("#{n:08}"));
            let (place, found) = (
                KeyOrder::Hashed.place(name.clone()),
                *last_at(&by_start, &name).expect("one"),
            );
            counts[found] += 1;
            assert_eq!((place.name(), place.parts()), (name.clone(), name.parts()));
            assert_eq!(KeyOrder::Hashed.place(name.successor()), place.successor());
            assert_eq!(last_at(&by_start, &place), Some(&found));
            for (number, range) in ranges.iter().enumerate() {
                let [_, (start, end)] = range.row_ranges();
                let has_row = (start..end).contains(&row_key(&place, RowKind::Head, &[]));
                assert_eq!(
                    [range.contains(&name), range.contains(&place), has_row],
                    [number == found; 3]
                );
            }
        }
        assert!(counts.iter().all(|count| (430..570).contains(count)), "{counts:?}");
    }

    #[test]
    fn no_cut_or_merge_changes_the_order() {
        let [left, right] = &hashed_ranges(2)[..] else {
            panic!("two")
        };
        assert!(left.keeps_order_with(right).is_err());
        assert_eq!(right.split(&Position::new("click", "m")), None);
        assert_eq!(KeyRange::all_of("click").split(&right.start), None);
        let (middle, last) = right.split(&right.cut("#c0000000")).expect("inside");
        assert_eq!(
            (left.keeps_order_with(&middle), last.start.to_string()),
            (Ok(()), "click/#c0000000".into())
        );
    }

    /// Rows lie under it.
    #[test]
    fn the_hash_stays_the_same() {
        assert_eq!(KeyOrder::Hashed.cut_before("c-1001"), "#5b216de8");
    }

    #[test]
    fn a_split_loses_no_position() {
        let all = KeyRange::all_of("campaign");
        let (left, right) = all.split(&Position::new("campaign", "m")).expect("inside");
        assert_eq!(left.end, right.start);
        for key in ["a", "lzz", "m", "z"] {
            let position = Position::new("campaign", key);
            assert!(left.contains(&position) ^ right.contains(&position), "{key}");
        }
        assert_eq!(all.split(&all.start), None);
        assert_eq!(all.split(&Position::new("profile", "m")), None);
    }
}
