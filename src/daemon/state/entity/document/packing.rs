//! A head row as bytes. Every write copies the row, and checkpoints and merges copy it again, so its history is packed: it would otherwise
//! weigh more than a usual document.
//!
//! ```text
//! row      [7 | lineage] | flags | version | updated_ms | changed_at | what the flags name | document | count | past version* | count | request*
//! version  flags | Δ version | Δ updated_ms | what `how` names | size | id
//! request  flags | Δ version | digest | Δ wall_ms | Δ shard_time_ms | id | refusal
//! ```
//! Numbers are LEB128. A Δ is the difference to what is expected, in zigzag form; flags leave out what is as expected. A request that made a
//! past version takes its id and time from there. The ids of one client share all but their counters (`protocol::client_record`).
//! Equal heads have equal bytes, which the comparison of replicas relies on.
use bytes::Bytes;

use super::head::{Expiry, Head, Remembered, SchemaMark};
use super::lineage::Lineage;
use crate::limits::{HEAD_REQUESTS_MAX, HEAD_VERSIONS_MAX};
use crate::rows::StateError;
use isx_protocol::change::{How, Version};
use isx_protocol::codec;
use isx_protocol::id::RequestId;

/// The lowest bits of a row's and a version's flags.
const HOW: u8 = 0b111;
/// A row that starts with this byte, which is no valid `how`, has a lineage.
const LINEAGE: u8 = HOW;
// Flags of a row.
const EXISTS: u8 = 1 << 3;
const HAS_OVERFLOW: u8 = 1 << 4;
const HAS_PARTNERS: u8 = 1 << 5;
const HAS_SCHEMA: u8 = 1 << 6;
const EXPIRES: u8 = 1 << 7;
// Flags of a version.
const IS_NEXT: u8 = 1 << 3;
const HAS_SAME_SIZE: u8 = 1 << 4;
// Flags of a request.
const IS_REFUSED: u8 = 1;
const HAS_SENT: u8 = 1 << 1;
const HAS_TIME_OF_VERSION: u8 = 1 << 2;
// Flags of both. With neither, a version has no id and a request has that of its version.
const ID_WHOLE: u8 = 1 << 6;
const ID_NEAR: u8 = 1 << 7;

/// The bits of an id that count a client's requests.
const COUNTERS: u128 = 0xffff_ffff_ffff_ff00;

impl Head {
    /// As a row's value.
    pub fn encode(&self) -> Bytes {
        pack(self)
    }
}

/// A head row's value. Rows carry checksums, so one that does not decode was written by a broken or newer isx.
pub fn decode_head(row: &[u8], value: &[u8]) -> Result<Head, StateError> {
    unpack(value).ok_or_else(|| malformed(row))
}

/// The same for readers of the current version. `past` and `requests` are empty, so it must not be written back.
pub fn decode_current(row: &[u8], value: &[u8]) -> Result<Head, StateError> {
    unpack_current(value).ok_or_else(|| malformed(row))
}

fn malformed(row: &[u8]) -> StateError {
    StateError::Malformed(format!("row {}: not a valid value", row.escape_ascii()))
}

/// The bytes of a head.
fn pack(head: &Head) -> Bytes {
    let entries = head.past.len() + head.requests.len();
    let mut out = Writer {
        bytes: Vec::with_capacity(head.document.len() + 24 * (entries + 3)),
        last_id: 0,
    };
    out.current(head);
    out.number(head.past.len() as u64);
    let mut expected = Expected::of(head);
    for version in &head.past {
        out.version(version, expected);
        expected = Expected::behind(version);
    }
    out.number(head.requests.len() as u64);
    let mut before = None;
    for request in &head.requests {
        out.request(request, head, before.replace(request));
    }
    out.bytes.into()
}

/// The head in these bytes; `None` where they are none.
fn unpack(bytes: &[u8]) -> Option<Head> {
    let mut input = Reader { bytes, last_id: 0 };
    let mut head = input.current()?;
    let (count, mut expected) = (input.count()?, Expected::of(&head));
    // Room for the write that follows.
    head.past.reserve(count + 1);
    for _ in 0..count {
        let version = input.version(expected)?;
        expected = Expected::behind(&version);
        head.past.push(version);
    }
    let count = input.count()?;
    head.requests.reserve(count + 1);
    for _ in 0..count {
        head.requests.push(input.request(&head)?);
    }
    input.bytes.is_empty().then_some(head)
}

/// The same without past versions and requests, which readers don't need.
fn unpack_current(bytes: &[u8]) -> Option<Head> {
    Reader { bytes, last_id: 0 }.current()
}

/// Of past versions, and of requests: far more than a head has. Unit: entries.
const COUNT_MAX: u64 = 64;
const _: () = assert!(HEAD_VERSIONS_MAX + HEAD_REQUESTS_MAX < COUNT_MAX as usize);

/// What the next past version is likely to be.
#[derive(Clone, Copy)]
struct Expected {
    version: u64,
    updated_ms: u64,
    bytes: u32,
}

impl Expected {
    fn of(head: &Head) -> Self {
        Self {
            version: head.version,
            updated_ms: head.updated_ms,
            bytes: head.document.len() as u32,
        }
    }

    fn behind(version: &Version) -> Self {
        Self {
            version: version.version.wrapping_add(1),
            updated_ms: version.updated_ms,
            bytes: version.bytes,
        }
    }
}

/// When a version was made and by which request, as far as the past says. The head's time for any other version.
fn made(head: &Head, version: u64) -> (u64, Option<RequestId>) {
    let found = head.past.iter().rev().find(|past| past.version == version);
    found.map_or((head.updated_ms, None), |past| (past.updated_ms, past.request))
}

/// The shard's clock, if it has run like the wall clock since the request before.
fn expected_shard_time(before: Option<&Remembered>, wall_ms: u64) -> u64 {
    before.map_or(0, |before| {
        before.shard_time_ms.wrapping_add(wall_ms.wrapping_sub(before.wall_ms))
    })
}

fn flag(is_set: bool, flag: u8) -> u8 {
    if is_set { flag } else { 0 }
}

fn how_flags(how: &How) -> u8 {
    match how {
        How::Put => 0,
        How::Post => 1,
        How::Patch => 2,
        How::Delete => 3,
        How::Message { .. } => 4,
    }
}

struct Writer {
    bytes: Vec<u8>,
    last_id: u128,
}

impl Writer {
    fn current(&mut self, head: &Head) {
        if head.lineage != Lineage::default() {
            self.bytes.push(LINEAGE);
            self.bytes =
                postcard::to_extend(&head.lineage, std::mem::take(&mut self.bytes)).expect("a vector takes any value");
        }
        let SchemaMark { version, revision } = head.schema;
        let is_set = |pair: &(u64, u64)| *pair != (0, 0);
        let pairs = [
            (HAS_OVERFLOW, head.overflow),
            (HAS_PARTNERS, Some((head.sessions, head.closed)).filter(is_set)),
            (HAS_SCHEMA, Some((version, revision)).filter(is_set)),
            (EXPIRES, head.expires.map(|ends| (ends.due_ms, ends.wall_ms))),
        ];
        let flags: u8 = pairs.iter().map(|(bit, pair)| flag(pair.is_some(), *bit)).sum();
        self.bytes
            .push(flags | flag(head.exists, EXISTS) | how_flags(&head.how));
        for number in [head.version, head.updated_ms, head.changed_at] {
            self.number(number);
        }
        for (first, second) in pairs.into_iter().filter_map(|(_, pair)| pair) {
            self.number(first);
            self.number(second);
        }
        self.how(&head.how);
        self.slice(&head.document);
    }

    fn version(&mut self, version: &Version, expected: Expected) {
        let flags = how_flags(&version.how)
            | flag(version.version == expected.version, IS_NEXT)
            | flag(version.bytes == expected.bytes, HAS_SAME_SIZE)
            | self.id_flags(version.request);
        self.bytes.push(flags);
        if flags & IS_NEXT == 0 {
            self.difference(version.version, expected.version);
        }
        self.difference(version.updated_ms, expected.updated_ms);
        self.how(&version.how);
        if flags & HAS_SAME_SIZE == 0 {
            self.number(version.bytes.into());
        }
        self.id(version.request);
    }

    fn request(&mut self, request: &Remembered, head: &Head, before: Option<&Remembered>) {
        let (made_ms, made_by) = made(head, request.version);
        let id = Some(request.id).filter(|&id| Some(id) != made_by);
        let flags = flag(request.refused.is_some(), IS_REFUSED)
            | flag(request.sent, HAS_SENT)
            | flag(request.wall_ms == made_ms, HAS_TIME_OF_VERSION)
            | self.id_flags(id);
        self.bytes.push(flags);
        self.difference(request.version, head.version);
        self.bytes.extend_from_slice(&request.digest.to_le_bytes());
        if flags & HAS_TIME_OF_VERSION == 0 {
            self.difference(request.wall_ms, made_ms);
        }
        self.difference(request.shard_time_ms, expected_shard_time(before, request.wall_ms));
        self.id(id);
        if let Some(code) = request.refused {
            self.slice(&codec::encode(&code));
        }
    }

    fn how(&mut self, how: &How) {
        if let How::Message { from, number } = how {
            self.slice(from.as_bytes());
            self.number(*number);
        }
    }

    fn id_flags(&self, id: Option<RequestId>) -> u8 {
        match id {
            None => 0,
            Some(RequestId(id)) if (id ^ self.last_id) & !COUNTERS == 0 => ID_NEAR,
            Some(_) => ID_WHOLE,
        }
    }

    fn id(&mut self, id: Option<RequestId>) {
        let (is_near, Some(RequestId(id))) = (self.id_flags(id) == ID_NEAR, id) else {
            return;
        };
        if is_near {
            self.difference(id as u64 >> 32, self.last_id as u64 >> 32);
            self.number((id as u32 >> 8).into());
        } else {
            self.bytes.extend_from_slice(&id.to_le_bytes());
        }
        self.last_id = id;
    }

    fn slice(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.bytes.extend_from_slice(bytes);
    }

    fn difference(&mut self, number: u64, expected: u64) {
        let difference = number.wrapping_sub(expected) as i64;
        self.number((difference << 1 ^ difference >> 63) as u64);
    }

    fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.bytes.push(number as u8);
    }
}

struct Reader<'b> {
    bytes: &'b [u8],
    last_id: u128,
}

impl<'b> Reader<'b> {
    fn current(&mut self) -> Option<Head> {
        let mut lineage = Lineage::default();
        if let Some(rest) = self.bytes.strip_prefix(&[LINEAGE]) {
            (lineage, self.bytes) = postcard::take_from_bytes(rest).ok()?;
        }
        let [flags] = self.array()?;
        let (version, updated_ms, changed_at) = (self.number()?, self.number()?, self.number()?);
        let mut pair = |bit: u8| match flags & bit {
            0 => Some(None),
            _ => Some(Some((self.number()?, self.number()?))),
        };
        let overflow = pair(HAS_OVERFLOW)?;
        let (sessions, closed) = pair(HAS_PARTNERS)?.unwrap_or_default();
        let schema = pair(HAS_SCHEMA)?.map(|(version, revision)| SchemaMark { version, revision });
        let expires = pair(EXPIRES)?.map(|(due_ms, wall_ms)| Expiry { due_ms, wall_ms });
        Some(Head {
            version,
            updated_ms,
            changed_at,
            exists: flags & EXISTS != 0,
            overflow,
            sessions,
            closed,
            schema: schema.unwrap_or_default(),
            expires,
            lineage,
            how: self.how(flags)?,
            document: Bytes::copy_from_slice(self.slice()?),
            past: Vec::new(),
            requests: Vec::new(),
        })
    }

    fn version(&mut self, expected: Expected) -> Option<Version> {
        let [flags] = self.array()?;
        Some(Version {
            version: match flags & IS_NEXT {
                0 => self.difference(expected.version)?,
                _ => expected.version,
            },
            updated_ms: self.difference(expected.updated_ms)?,
            how: self.how(flags)?,
            bytes: match flags & HAS_SAME_SIZE {
                0 => self.number()?.try_into().ok()?,
                _ => expected.bytes,
            },
            request: self.id(flags)?,
        })
    }

    /// The request behind those that the head has so far.
    fn request(&mut self, head: &Head) -> Option<Remembered> {
        let [flags] = self.array()?;
        let (version, digest) = (self.difference(head.version)?, u32::from_le_bytes(self.array()?));
        let (made_ms, made_by) = made(head, version);
        let wall_ms = match flags & HAS_TIME_OF_VERSION {
            0 => self.difference(made_ms)?,
            _ => made_ms,
        };
        Some(Remembered {
            version,
            digest,
            wall_ms,
            sent: flags & HAS_SENT != 0,
            shard_time_ms: self.difference(expected_shard_time(head.requests.last(), wall_ms))?,
            id: self.id(flags)?.or(made_by)?,
            refused: match flags & IS_REFUSED {
                0 => None,
                _ => Some(codec::decode(self.slice()?).ok()?),
            },
        })
    }

    fn how(&mut self, flags: u8) -> Option<How> {
        Some(match flags & HOW {
            0 => How::Put,
            1 => How::Post,
            2 => How::Patch,
            3 => How::Delete,
            4 => How::Message {
                from: str::from_utf8(self.slice()?).ok()?.to_owned(),
                number: self.number()?,
            },
            _ => return None,
        })
    }

    /// `Some(None)` where the flags name no id.
    fn id(&mut self, flags: u8) -> Option<Option<RequestId>> {
        self.last_id = match flags & (ID_WHOLE | ID_NEAR) {
            0 => return Some(None),
            ID_WHOLE => u128::from_le_bytes(self.array()?),
            ID_NEAR => {
                let counters = self.difference(self.last_id as u64 >> 32)? << 32 | self.number()? << 8;
                self.last_id & !COUNTERS | u128::from(counters)
            }
            _ => return None,
        };
        Some(Some(RequestId(self.last_id)))
    }

    fn count(&mut self) -> Option<usize> {
        self.number()
            .filter(|&count| count <= COUNT_MAX)
            .map(|count| count as usize)
    }

    fn slice(&mut self) -> Option<&'b [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        self.bytes.split_off(..length)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.bytes.split_first_chunk()?;
        self.bytes = rest;
        Some(*array)
    }

    fn difference(&mut self, expected: u64) -> Option<u64> {
        let zigzag = self.number()?;
        Some(expected.wrapping_add(zigzag >> 1 ^ (zigzag & 1).wrapping_neg()))
    }

    fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let [byte] = self.array()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;
    use crate::entity::document::past;
    use isx_protocol::client_record::RequestIds;
    use isx_protocol::error::Code;

    /// Few different values, so that fields are often equal, and some at the ends of the range.
    fn number(rng: &mut Rng) -> u64 {
        [0, 1, 2, 3, 128, 1 << 32, 1 << 63, u64::MAX, rng.u64(..)][rng.usize(..9)]
    }

    fn id(rng: &mut Rng) -> RequestId {
        RequestId(u128::from(rng.u8(..2)) << 127 | u128::from(number(rng)))
    }

    fn how(rng: &mut Rng) -> How {
        let (from, number) = ("ü/k".repeat(rng.usize(..3)), number(rng));
        let all = [
            How::Put,
            How::Post,
            How::Patch,
            How::Delete,
            How::Message { from, number },
        ];
        rng.choice(all).expect("some")
    }

    /// It names every field, so a new one can't be left out.
    fn any_head(rng: &mut Rng) -> Head {
        let version = |rng: &mut Rng| Version {
            version: number(rng),
            updated_ms: number(rng),
            how: how(rng),
            bytes: number(rng) as u32,
            request: rng.bool().then(|| id(rng)),
        };
        let request = |rng: &mut Rng| Remembered {
            id: id(rng),
            digest: rng.u32(..),
            version: number(rng),
            refused: rng.choice([None, Some(Code::Exists), Some(Code::NotFound)]).flatten(),
            sent: rng.bool(),
            wall_ms: number(rng),
            shard_time_ms: number(rng),
        };
        Head {
            lineage: Default::default(),
            version: number(rng),
            updated_ms: number(rng),
            changed_at: number(rng),
            exists: rng.bool(),
            requests: (0..rng.usize(..6)).map(|_| request(rng)).collect(),
            overflow: rng.bool().then(|| (number(rng), number(rng))),
            sessions: number(rng),
            closed: number(rng),
            schema: SchemaMark {
                version: number(rng),
                revision: number(rng),
            },
            how: how(rng),
            past: (0..rng.usize(..9)).map(|_| version(rng)).collect(),
            expires: rng.bool().then(|| Expiry {
                due_ms: number(rng),
                wall_ms: number(rng),
            }),
            document: vec![b'x'; rng.usize(..4)].into(),
        }
    }

    #[test]
    fn any_head_comes_back_as_it_was() {
        for seed in 0..20_000 {
            let mut head = any_head(&mut Rng::with_seed(seed));
            let packed = pack(&head);
            assert_eq!(unpack(&packed).as_ref(), Some(&head), "seed {seed}");
            (head.past, head.requests) = Default::default();
            assert_eq!(unpack_current(&packed), Some(head), "seed {seed}");
        }
    }

    #[test]
    fn no_bytes_make_it_panic_or_claim_memory() {
        for seed in 0..100 {
            let packed = pack(&any_head(&mut Rng::with_seed(seed))).to_vec();
            assert_eq!(unpack(&[&packed[..], &[0]].concat()), None);
            for at in 0..packed.len() {
                assert_eq!(unpack(&packed[..at]), None, "seed {seed}, cut at {at}");
                for other in [&[0][..], &[0x7f], &[0xc7], &[0xff; 8], &[0xff; 11]] {
                    let head = unpack(&[&packed[..at], other, &packed[at + 1..]].concat()).unwrap_or_default();
                    assert!(head.past.capacity() + head.requests.capacity() < 200);
                }
            }
        }
    }

    /// What a row weighs beyond its document after a write every minute, by one of so many busy clients.
    fn overhead(clients: u64) -> usize {
        let mut ids: Vec<RequestIds> = (1..=clients).map(RequestIds::new).collect();
        let mut head = Head::default();
        for n in 1..=2 * HEAD_VERSIONS_MAX as u64 {
            let client = &mut ids[(n % clients) as usize];
            let id = (0..20_000).map(|_| client.begin(|| 0)).last().expect("some");
            past::keep_current(&mut head);
            (head.version, head.updated_ms, head.changed_at) = (n, 1_800_000_000_000 + 60_000 * n, 1_000_000 * n);
            head.requests.push(Remembered {
                id,
                digest: u32::MAX,
                version: n,
                refused: None,
                sent: false,
                wall_ms: head.updated_ms,
                shard_time_ms: 60_000 * n,
            });
            head.requests
                .drain(..head.requests.len().saturating_sub(HEAD_REQUESTS_MAX));
        }
        pack(&head).len()
    }

    #[test]
    fn a_full_history_weighs_less_than_a_usual_document() {
        assert!(overhead(1) < 140, "{}", overhead(1));
        assert!(overhead(5) < 210, "{}", overhead(5));
    }
}
