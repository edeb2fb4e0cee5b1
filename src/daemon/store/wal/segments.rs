//! The file of the write-ahead log: records that are appended and synced one by one, in segments whose room is used again.
//!
//! ```text
//! file     | place 0 | place 1 | place 2 | ...       all of one length, filled with `FILLER` before their first use
//! place    | begin | record | record | ... | next |  a segment is one place, or several where a record is that large
//! record   | crc32c | length | segment | content | `FILLER` to the end of the block
//! ```
//! * **One write and one sync per record**, of whole blocks that nothing else shares: what is synced is never written again, so a power cut
//!   tears at most the last record. Blocks that were written before need no work of the file system.
//! * **A checksum covers the place.** What a segment held before in the same room never counts: another number, another position.
//! * **A torn tail ends the log, a hole is damage.** Each segment but the last ends with a record that names the next one, written before
//!   anything is written there. A bad record that has a good one or a later segment behind it was not torn by a crash.
//! * **An erased end differs from an unwritten one.** The block after the last record holds `FILLER` or an old record, and never starts with an
//!   erased sector. Earlier releases filled places with zeros, so this holds only for the places of a segment that is marked as filled.
//! * **Segments go in any order.** A record says which are gone before their room is used again, and each segment begins with the list of
//!   those that still count: one that is missing is damage.
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::layout::Cause;
use isx_protocol::id::{ClusterId, NodeId, ShardId};
use isx_state::stored::{LogSeq, StoreIdentity};

/// What the log is written to. Offsets and lengths are whole blocks, places have numbers from 0 on.
pub(crate) trait Medium: Send {
    /// Places that are there.
    fn places(&self) -> u32;
    /// Length of each. Unit: bytes.
    fn place_bytes(&self) -> u64;
    /// Fills `into` from the offset on.
    fn read(&self, at: u64, into: &mut [u8]) -> io::Result<()>;
    /// Writes and syncs. `blocks` begins at an address that is a multiple of a block.
    fn write(&mut self, at: u64, blocks: &[u8]) -> io::Result<()>;
    /// Adds a place, durably. Filling it with [`FILLER`] saves a write later.
    fn add_place(&mut self) -> io::Result<()>;
    /// Begins to add a place, where that can go on beside other work: `add_place` ends it.
    fn prepare_place(&mut self) {}
}

/// Log writes up to here hold no entry of the shard that counts.
pub(crate) type Floors = Vec<(ShardId, LogSeq)>;

/// What a record holds.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Record<B> {
    /// First in each segment.
    Base {
        /// The last log write before this segment.
        last: LogSeq,
        /// Earlier segments that still count.
        segments: Vec<u64>,
        /// All floors.
        floors: Floors,
    },
    /// What the node wrote in one go.
    Writes {
        /// The last of them.
        last: LogSeq,
        /// Segments that count no more.
        gone: Vec<u64>,
        /// Floors that are new.
        floors: Floors,
        /// The log writes, with rising numbers.
        batches: B,
    },
    /// Last in each segment but the newest.
    Next(u64),
}

/// First block of a segment.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Begin {
    format: u32,
    owner: StoreIdentity,
    /// Where the segment lies, this place first.
    places: Vec<u32>,
}

/// Why a log can't be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("it has format {0}")]
    Format(u32),
    #[error(transparent)]
    Damaged(#[from] Cause),
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        Fault::Damaged(error.into())
    }
}

/// The log's segments, open for appending.
pub(crate) struct Segments {
    medium: Box<dyn Medium>,
    owner: StoreIdentity,
    /// Those that count, and where they lie.
    live: BTreeMap<u64, Vec<u32>>,
    free: BTreeSet<u32>,
    /// Places in which no block looks erased unless it is damaged.
    filled: BTreeSet<u32>,
    newest: u64,
    /// The last log write.
    last: LogSeq,
    /// Where the next record goes in the newest segment. `None` until this process has made one: what a crash left behind the end of the
    /// log is not written over.
    at: Option<u64>,
    /// Segments that don't name the next one yet, and where they end.
    unsealed: Vec<(u64, u64)>,
    /// All floors, as they were when it was opened.
    floors: BTreeMap<ShardId, LogSeq>,
    has_discarded_tail: bool,
    content: Vec<u8>,
    blocks: Vec<u8>,
}

/// How a segment ends.
enum End {
    /// With the name of the next one.
    Sealed(u64),
    /// There.
    At(u64),
}

impl Segments {
    /// Makes an empty log.
    pub(crate) fn create(medium: Box<dyn Medium>, owner: StoreIdentity) -> Result<Self, Cause> {
        let mut new = Self::unread(medium, owner);
        new.begin(0, Vec::new())?;
        Ok(new)
    }

    fn unread(medium: Box<dyn Medium>, owner: StoreIdentity) -> Self {
        Self {
            free: (0..medium.places()).collect(),
            medium,
            owner,
            live: BTreeMap::new(),
            filled: BTreeSet::new(),
            newest: 0,
            last: LogSeq(0),
            at: None,
            unsealed: Vec::new(),
            floors: BTreeMap::new(),
            has_discarded_tail: false,
            content: Vec::new(),
            blocks: Vec::new(),
        }
    }

    /// Finds the segments that count.
    pub(crate) fn open(medium: Box<dyn Medium>) -> Result<Self, Fault> {
        let nobody = StoreIdentity {
            cluster: ClusterId(0),
            node: NodeId(0),
            store_id: 0,
        };
        let mut this = Self::unread(medium, nobody);
        let mut found: BTreeMap<u64, (Begin, Vec<u64>)> = BTreeMap::new();
        for place in 0..this.medium.places() {
            let Some((segment, begin, is_filled)) = this.begin_of(place)? else {
                continue;
            };
            if begin.format != FORMAT {
                return Err(Fault::Format(begin.format));
            }
            this.owner = begin.owner;
            this.filled.extend(begin.places.iter().filter(|_| is_filled));
            // One whose first record is not there was never used.
            if let Some((_, Record::Base { segments, .. })) = this.record::<()>(segment, &begin.places, 0)? {
                found.insert(segment, (begin, segments));
            }
        }
        let Some((&newest, (begin, segments))) = found.last_key_value() else {
            return Err(Fault::Damaged("it holds no log that isxd made".into()));
        };
        this.owner = begin.owner;
        this.newest = newest;
        let mut live: BTreeSet<u64> = segments.iter().copied().chain([newest]).collect();
        this.live.insert(newest, begin.places.clone());
        let mut floors = BTreeMap::new();
        this.read::<()>(newest, |record| {
            if let Record::Writes { gone, .. } = &record {
                gone.iter().for_each(|segment| _ = live.remove(segment));
            }
            if let Record::Base { floors: known, .. } | Record::Writes { floors: known, .. } = record {
                floors.extend(known);
            }
            Ok(())
        })?;
        this.floors = floors;
        for segment in live {
            let Some((begin, _)) = found.remove(&segment) else {
                return Err(Fault::Damaged(format!("segment {segment} of it is missing").into()));
            };
            begin.places.iter().for_each(|place| _ = this.free.remove(place));
            this.live.insert(segment, begin.places);
        }
        Ok(this)
    }

    /// Whose log it is.
    pub(crate) fn owner(&self) -> StoreIdentity {
        self.owner
    }

    /// Floors, as they were when the log was opened.
    pub(crate) fn floors(&self) -> &BTreeMap<ShardId, LogSeq> {
        &self.floors
    }

    /// Segments that count.
    pub(crate) fn live(&self) -> impl Iterator<Item = u64> + '_ {
        self.live.keys().copied()
    }

    /// The segment that is written to.
    pub(crate) fn newest(&self) -> u64 {
        self.newest
    }

    /// Appends a record with log writes and syncs it; says in which segment it lies. `floors` gives all of them, for the beginning of a new
    /// segment. After an error nothing may be appended.
    pub(crate) fn append<B: Serialize>(
        &mut self,
        record: &Record<B>,
        floors: impl FnOnce() -> Floors,
    ) -> Result<u64, Cause> {
        let mut content = std::mem::take(&mut self.content);
        encode(record, &mut content);
        let need = blocks(content.len());
        let at = match self.at {
            Some(at) if at + need + BLOCK <= self.room_of(self.newest) => at,
            _ => self.begin(need, floors())?,
        };
        self.put(self.newest, at, &content)?;
        self.at = Some(at + need);
        if content.capacity() <= BYTES_KEPT {
            self.content = content;
        }
        if let Record::Writes { last, gone, .. } = record {
            self.last = *last;
            for segment in gone {
                self.free.extend(self.live.remove(segment).into_iter().flatten());
            }
        }
        if self.free.is_empty() {
            self.medium.prepare_place();
        }
        Ok(self.newest)
    }

    /// Begins a segment with room for a record of this length; returns where that goes.
    fn begin(&mut self, need: u64, floors: Floors) -> Result<u64, Cause> {
        let (number, before) = (self.newest + 1, self.newest);
        let mut content = Vec::new();
        let (last, segments) = (self.last, self.live.keys().copied().collect());
        encode(&Record::<()>::Base { last, segments, floors }, &mut content);
        let first = blocks(content.len());
        let count = (first + need + BLOCK).div_ceil(self.room());
        let mut places = Vec::new();
        while (places.len() as u64) < count {
            if self.free.is_empty() {
                self.medium.add_place()?;
                self.free.insert(self.medium.places() - 1);
            }
            places.extend(self.free.pop_first());
        }
        for &place in &places {
            self.fill(place)?;
        }
        let position = u64::from(places[0]) * self.medium.place_bytes();
        self.live.insert(number, places.clone());
        self.put(number, 0, &content)?;
        let begin = Begin {
            format: FORMAT,
            owner: self.owner,
            places,
        };
        // Earlier releases ignore the mark behind `begin`.
        let content = postcard::to_stdvec(&(begin, FILLER))?;
        if blocks(content.len()) > BLOCK {
            return Err("a record is too large for the log".into());
        }
        let frame = self.frame_of(position, number, NO_SALT, &content);
        self.medium.write(position, &self.blocks[frame])?;
        // From here on the new one is found. The segment that ends names it before anything is written there.
        self.unsealed.extend(self.at.map(|at| (before, at)));
        for (segment, at) in std::mem::take(&mut self.unsealed) {
            let mut content = Vec::new();
            encode(&Record::<()>::Next(number), &mut content);
            self.put(segment, at, &content)?;
        }
        self.newest = number;
        self.at = Some(first);
        Ok(first)
    }

    /// Overwrites the parts of a free place that look erased.
    fn fill(&mut self, place: u32) -> Result<(), Cause> {
        if !self.filled.insert(place) {
            return Ok(());
        }
        let length = self.medium.place_bytes();
        let mut buffer = vec![0; BYTES_KEPT.min(length as usize) + BLOCK as usize];
        let start = buffer.as_ptr().align_offset(BLOCK as usize);
        for offset in (0..length).step_by(BYTES_KEPT) {
            let piece = &mut buffer[start..start + BYTES_KEPT.min((length - offset) as usize)];
            let position = u64::from(place) * length + offset;
            self.medium.read(position, piece)?;
            if piece.chunks(BLOCK as usize).any(is_erased) {
                piece.fill(FILLER);
                self.medium.write(position, piece)?;
            }
        }
        Ok(())
    }

    /// Reads the records of a segment in order; notes where it ends.
    fn read<B: DeserializeOwned>(
        &self,
        segment: u64,
        mut visit: impl FnMut(Record<B>) -> Result<(), Cause>,
    ) -> Result<End, Cause> {
        let places = &self.live[&segment];
        let mut at = 0;
        while let Some((length, record)) = self.record(segment, places, at)? {
            if let Record::Next(next) = record {
                return Ok(End::Sealed(next));
            }
            visit(record)?;
            at += length;
        }
        Ok(End::At(at))
    }

    /// Reads all records that count, oldest first.
    pub(crate) fn read_all<B: DeserializeOwned>(
        &mut self,
        mut visit: impl FnMut(u64, Record<B>) -> Result<(), Cause>,
    ) -> Result<(), Cause> {
        // What ends without a name must be the end of the log: nothing was written behind it.
        let mut open_end: Option<(u64, u64, LogSeq)> = None;
        let mut last = LogSeq(0);
        let segments: Vec<u64> = self.live().collect();
        for segment in segments {
            let mut records = 0;
            let before = open_end;
            let end = self.read(segment, |record| {
                records += 1;
                if let Record::Base { last: so_far, .. } | Record::Writes { last: so_far, .. } = &record {
                    if let Some((open, at, ends)) = before
                        && *so_far > ends
                    {
                        return Err(hole(open, at));
                    }
                    last = last.max(*so_far);
                }
                visit(segment, record)
            })?;
            if records == 0 {
                return Err(hole(segment, 0));
            }
            match end {
                End::Sealed(next) if next > self.newest => {
                    return Err(format!("segment {next} of it is missing").into());
                }
                End::Sealed(_) => {}
                End::At(at) => {
                    self.check_nothing_behind(segment, at)?;
                    self.has_discarded_tail |= self.has_record_start(segment, at, last)?;
                    self.unsealed.push((segment, at));
                    open_end = Some((segment, at, last));
                }
            }
        }
        self.last = last;
        Ok(())
    }

    /// Whether [`Segments::read_all`] found the remains of a record, or an erased block, behind the last whole one.
    pub(crate) fn has_discarded_tail(&self) -> bool {
        self.has_discarded_tail
    }

    /// Whether the block is erased, or begins like the record that follows log write `last`. Its header or its content may be the damaged part.
    fn has_record_start(&self, segment: u64, at: u64, last: LogSeq) -> Result<bool, Cause> {
        let mut block = vec![0; BLOCK as usize];
        if at + BLOCK <= self.room_of(segment) {
            let places = &self.live[&segment];
            self.medium.read(self.position(places, at), &mut block)?;
            if is_erased(&block) && self.filled.contains(&places[(at / self.room()) as usize]) {
                return Ok(true);
            }
        }
        let follows = |next: LogSeq| next > last && next.0 - last.0 <= WRITES_PER_RECORD_MAX;
        let content = postcard::from_bytes::<Record<()>>(&block[HEAD..]);
        Ok(segment_in(&block) == segment || matches!(content, Ok(Record::Writes { last, .. }) if follows(last)))
    }

    /// A crash tears the last record. A good one behind a bad one means that the bad one was good, too.
    fn check_nothing_behind(&self, segment: u64, at: u64) -> Result<(), Cause> {
        let places = &self.live[&segment];
        let mut behind = at + BLOCK;
        while behind + BLOCK <= self.room_of(segment) {
            if self.frame(segment, places, behind)?.is_some() {
                return Err(hole(segment, at));
            }
            behind += BLOCK;
        }
        Ok(())
    }

    // --- records and blocks ------------------------------------------------------------------------------------

    /// A record and the length of its blocks; `None` where there is no whole one.
    fn record<B: DeserializeOwned>(
        &self,
        segment: u64,
        places: &[u32],
        at: u64,
    ) -> Result<Option<(u64, Record<B>)>, Cause> {
        let Some(content) = self.frame(segment, places, at)? else {
            return Ok(None);
        };
        match postcard::take_from_bytes(&content) {
            Ok((record, _)) => Ok(Some((blocks(content.len()), record))),
            Err(error) => Err(format!("a record of segment {segment} can't be read: {error}").into()),
        }
    }

    /// What a record holds; `None` where there is no whole one of this segment.
    fn frame(&self, segment: u64, places: &[u32], at: u64) -> Result<Option<Vec<u8>>, Cause> {
        let room = self.room() * places.len() as u64;
        if at + BLOCK > room {
            return Ok(None);
        }
        let position = self.position(places, at);
        let mut frame = vec![0; BLOCK as usize];
        self.medium.read(position, &mut frame)?;
        let Some(head) = Head::of(&frame, segment) else {
            return Ok(None);
        };
        let length = blocks(head.length);
        if at + length > room {
            return Ok(None);
        }
        frame.resize(length as usize, 0);
        let mut done = BLOCK;
        while done < length {
            let piece = self.piece(at + done, length - done);
            let into = &mut frame[done as usize..(done + piece) as usize];
            self.medium.read(self.position(places, at + done), into)?;
            done += piece;
        }
        frame.truncate(HEAD + head.length);
        frame.drain(..HEAD);
        let salt = self.owner.store_id as u64;
        Ok((head.checksum == checksum(salt, position, segment, &frame)).then_some(frame))
    }

    /// The segment that begins in a place, if one does, and whether its places are filled.
    fn begin_of(&self, place: u32) -> Result<Option<(u64, Begin, bool)>, Cause> {
        let position = u64::from(place) * self.medium.place_bytes();
        let mut block = vec![0; BLOCK as usize];
        self.medium.read(position, &mut block)?;
        let segment = segment_in(&block);
        let Some(content) = Head::of(&block, segment).and_then(|head| {
            let content = block.get(HEAD..HEAD + head.length)?;
            (head.checksum == checksum(NO_SALT, position, segment, content)).then_some(content)
        }) else {
            return Ok(None);
        };
        let (begin, mark) = postcard::take_from_bytes::<Begin>(content)?;
        let is_there =
            begin.places.first() == Some(&place) && begin.places.iter().all(|&place| place < self.medium.places());
        Ok(is_there.then_some((segment, begin, mark == [FILLER])))
    }

    /// Writes a record, piece by piece where it does not fit into one place.
    fn put(&mut self, segment: u64, at: u64, content: &[u8]) -> Result<(), Cause> {
        let position = self.position(&self.live[&segment], at);
        let frame = self.frame_of(position, segment, self.owner.store_id as u64, content);
        let (length, mut done) = (frame.len() as u64, 0);
        while done < length {
            let piece = self.piece(at + done, length - done);
            let position = self.position(&self.live[&segment], at + done);
            let from = frame.start + done as usize;
            self.medium.write(position, &self.blocks[from..from + piece as usize])?;
            done += piece;
        }
        if self.blocks.len() > BYTES_KEPT {
            self.blocks = Vec::new();
        }
        Ok(())
    }

    /// Makes the blocks of a record; says where in `self.blocks` they are.
    fn frame_of(&mut self, position: u64, segment: u64, salt: u64, content: &[u8]) -> Range<usize> {
        let length = blocks(content.len()) as usize;
        if self.blocks.len() < length + BLOCK as usize {
            self.blocks.resize(length + BLOCK as usize, 0);
        }
        // Writes past the file system's cache need such an address.
        let start = self.blocks.as_ptr().align_offset(BLOCK as usize);
        let frame = &mut self.blocks[start..start + length];
        frame[..4].copy_from_slice(&checksum(salt, position, segment, content).to_le_bytes());
        frame[4..8].copy_from_slice(&(content.len() as u32).to_le_bytes());
        frame[8..HEAD].copy_from_slice(&segment.to_le_bytes());
        frame[HEAD..HEAD + content.len()].copy_from_slice(content);
        // A last block of zeros would look erased once its place is used again.
        frame[HEAD + content.len()..].fill(FILLER);
        start..start + length
    }

    /// How much of so many bytes from an offset on lies in one place.
    fn piece(&self, at: u64, length: u64) -> u64 {
        (self.room() - at % self.room()).min(length)
    }

    /// Where an offset of a segment lies in the file.
    fn position(&self, places: &[u32], at: u64) -> u64 {
        u64::from(places[(at / self.room()) as usize]) * self.medium.place_bytes() + BLOCK + at % self.room()
    }

    /// What a place has for records. Unit: bytes.
    fn room(&self) -> u64 {
        self.medium.place_bytes() - BLOCK
    }

    fn room_of(&self, segment: u64) -> u64 {
        self.room() * self.live[&segment].len() as u64
    }
}

/// What stands before a record's content.
struct Head {
    checksum: u32,
    length: usize,
}

impl Head {
    fn of(block: &[u8], segment: u64) -> Option<Self> {
        let number = |at: usize| u32::from_le_bytes(block[at..at + 4].try_into().expect("four bytes"));
        (segment != 0 && segment_in(block) == segment).then(|| Self {
            checksum: number(0),
            length: number(4) as usize,
        })
    }
}

/// Whether a block's first sector is all zeros, or all ones as in erased flash memory.
fn is_erased(block: &[u8]) -> bool {
    matches!(block[0], 0x00 | 0xff) && block[..SECTOR].iter().all(|&byte| byte == block[0])
}

fn segment_in(block: &[u8]) -> u64 {
    u64::from_le_bytes(block[8..HEAD].try_into().expect("eight bytes"))
}

/// Checksum of a record where it lies.
fn checksum(salt: u64, position: u64, segment: u64, content: &[u8]) -> u32 {
    let mut place = [0; 32];
    for (field, number) in place
        .chunks_exact_mut(8)
        .zip([salt, position, segment, content.len() as u64])
    {
        field.copy_from_slice(&number.to_le_bytes());
    }
    crc32c::crc32c_append(crc32c::crc32c(&place), content)
}

/// Blocks for this much content. Unit: bytes.
fn blocks(content: usize) -> u64 {
    ((HEAD + content) as u64).next_multiple_of(BLOCK)
}

fn encode<B: Serialize>(record: &Record<B>, into: &mut Vec<u8>) {
    into.clear();
    postcard::serialize_with_flavor(record, Buffer(into)).expect("plain data with known lengths goes into memory");
}

fn hole(segment: u64, at: u64) -> Cause {
    format!("segment {segment} has a bad record at byte {at}, and good ones were written behind it").into()
}

/// Lets postcard write many bytes at a time.
struct Buffer<'a>(&'a mut Vec<u8>);

impl postcard::ser_flavors::Flavor for Buffer<'_> {
    type Output = ();

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

/// What is written at a time is a number of these. Disks write at least half a kilobyte at once, many of them this. Unit: bytes.
pub(crate) const BLOCK: u64 = 4_096;
/// The least that a disk writes whole. Unit: bytes.
const SECTOR: usize = 512;
/// The byte that unused blocks hold.
pub(crate) const FILLER: u8 = 0xa5;
/// Checksum, length and segment. Unit: bytes.
const HEAD: usize = 16;
/// The format that is written and read.
pub(crate) const FORMAT: u32 = isx_protocol::level::LOG_FORMAT;
/// Of first blocks: they say whose the log is.
const NO_SALT: u64 = 0;
/// More than a group commit holds. It keeps stale bytes from passing for a record. Unit: log writes.
const WRITES_PER_RECORD_MAX: u64 = 2_048;
/// Buffers up to this stay. Unit: bytes.
const BYTES_KEPT: usize = 1 << 20;

#[cfg(test)]
mod tests;
