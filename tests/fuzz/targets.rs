//! What is fuzzed: everything that turns bytes from outside into a value, and the application of a write. Used by
//! `tests/offline/fuzz.rs`, which needs a stable toolchain only, and by the libFuzzer targets in `fuzz/`.
use std::collections::BTreeMap;
use std::io::Cursor;
use std::ops::{Bound, ControlFlow};
use std::path::Path;
use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use isx::protocol::decode::LISTS_PER_BYTE;
use isx::protocol::id::ShardId;
use isx::protocol::message::{PeerFrame, SnapshotHeader, SnapshotManifest, SnapshotPart, SnapshotReply};
use isx::protocol::predicate::Predicate;
use isx::protocol::request::{Request, RequestFrame, ResponseFrame};
use isx::protocol::schema::Schema;
use isx::protocol::{codec, hello, json, key, stranger};
use isx_daemon::config::Config;
use isx_formats::{Detected, Format, Options, Problem, Record, Sink};
use isx_security::ca::JoinLine;
use isx_state::command::{Command, Payload};
use isx_state::entity::document::packing;
use isx_state::entity::messages::message::{Letter, Parked, Partner, Rejections, Source};
use isx_state::entity::write::context::{Context, Delta};
use isx_state::entity::write::effects::NoRules;
use isx_state::entity::write::machine;
use isx_state::rows::{State, StateError, Undo};

/// One way from bytes to a value.
pub struct Target {
    /// Its name.
    pub name: &'static str,
    /// Must not panic; may use memory in proportion to the bytes.
    pub run: fn(&[u8]),
    /// Bytes of memory that one byte of input may cost at most, beside [`MEMORY_BASE`].
    pub per_byte: usize,
}

/// Memory that any input may cost. Unit: bytes.
pub const MEMORY_BASE: usize = 256 << 10;

fn decoded<T: serde::de::DeserializeOwned>(name: &'static str) -> Target {
    Target {
        name,
        run: |bytes| drop(codec::decode::<T>(bytes)),
        // A list that grows is held twice for a moment, and its new place has up to twice the room.
        per_byte: 3 * LISTS_PER_BYTE + 16,
    }
}

fn import(bytes: &[u8], format: Option<Format>) {
    struct Discard;
    impl Sink for Discard {
        fn detected(&mut self, _: Detected) {}

        fn record(&mut self, _: Record) -> Result<(), Problem> {
            Ok(())
        }
    }
    static SCHEMA: LazyLock<Schema> =
        LazyLock::new(|| Schema::parse(include_str!("../../examples/schemas/campaign.toml")).expect("valid"));
    let mut options = Options::default();
    options.format = format;
    let _ = isx_formats::read(
        Box::new(Cursor::new(bytes.to_vec())),
        &options,
        format.map(|_| &*SCHEMA),
        &mut Discard,
    );
}

fn cells(bytes: &[u8]) {
    let cell = String::from_utf8_lossy(bytes).replace('"', "");
    import(
        format!("id;name;budget;starts\na;a;\"{cell}\";\nb;b;;\"{cell}\"").as_bytes(),
        Some(Format::Csv),
    );
}

/// Packs the input as the sheet of a sound archive. Otherwise nearly every mutation would end at a checksum.
fn sheet(bytes: &[u8]) {
    const TYPES: &str = "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
    let link = |kind, target| {
        format!(r#"<Relationships><Relationship Id="r" Type="{TYPES}/{kind}" Target="{target}"/></Relationships>"#)
    };
    let workbook =
        format!(r#"<workbook xmlns:r="{TYPES}"><sheets><sheet name="S" sheetId="1" r:id="r"/></sheets></workbook>"#);
    let mut archive = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, content) in [
        ("_rels/.rels", link("officeDocument", "xl/workbook.xml").as_bytes()),
        (
            "xl/_rels/workbook.xml.rels",
            link("worksheet", "worksheets/1.xml").as_bytes(),
        ),
        ("xl/workbook.xml", workbook.as_bytes()),
        ("xl/sharedStrings.xml", b"<sst><si><t>id</t></si></sst>"),
        ("xl/worksheets/1.xml", bytes),
    ] {
        let stored = zip::write::SimpleFileOptions::default().compression_method(zip::CompressionMethod::Stored);
        archive.start_file(name, stored).expect("memory");
        std::io::Write::write_all(&mut archive, content).expect("memory");
    }
    import(&archive.finish().expect("memory").into_inner(), None);
}

/// What the parser accepts, it reads the same from its own spelling.
fn conditions(text: &str) {
    drop(isx::protocol::grammar::assignment(text));
    for predicate in Predicate::parse_all(text).unwrap_or_default() {
        if let Ok(again) = predicate.to_string().parse::<Predicate>() {
            assert_eq!(again, predicate);
        }
    }
}

/// All targets.
pub fn targets() -> Vec<Target> {
    let with = |name, run, per_byte| Target { name, run, per_byte };
    vec![
        decoded::<RequestFrame>("request frame"),
        decoded::<ResponseFrame>("response frame"),
        decoded::<hello::Hello>("hello"),
        decoded::<hello::HelloReply>("hello reply"),
        decoded::<PeerFrame>("peer frame"),
        decoded::<SnapshotHeader>("snapshot header"),
        decoded::<SnapshotManifest>("snapshot manifest"),
        decoded::<SnapshotReply>("snapshot reply"),
        decoded::<SnapshotPart>("snapshot part"),
        decoded::<Payload>("log entry"),
        with("head row", |bytes| drop(packing::decode_head(b"", bytes)), 16),
        decoded::<Letter>("outbox row"),
        decoded::<Parked>("parked row"),
        decoded::<Partner>("partner row"),
        decoded::<Rejections>("rejections row"),
        decoded::<Source>("source row"),
        with("frames", frames, 16),
        with("stranger", |bytes| drop(stranger::read(bytes)), 128),
        with("document", |bytes| drop(json::check_document(bytes)), 128),
        with("merge patch", patch, 128),
        with(
            "syntax hints",
            |bytes| drop(isx::protocol::syntax::check_document(bytes)),
            128,
        ),
        with(
            "TOML hints",
            |bytes| with_text(bytes, |text| drop(isx::protocol::syntax::toml_mistake(text))),
            1_024,
        ),
        with("import", |bytes| import(bytes, None), 512),
        with("import of CSV", |bytes| import(bytes, Some(Format::Csv)), 512),
        with("import of MongoDB", |bytes| import(bytes, Some(Format::Mongodb)), 512),
        with("import of DynamoDB", |bytes| import(bytes, Some(Format::Dynamodb)), 512),
        with("import of numbers and dates", cells, 512),
        with("import of a sheet", sheet, 512),
        with("conditions", |bytes| with_text(bytes, conditions), 128),
        with(
            "row key",
            |bytes| drop(key::split_row_key(&Bytes::copy_from_slice(bytes))),
            16,
        ),
        with(
            "schema",
            |bytes| with_text(bytes, |text| drop(Schema::parse(text))),
            512,
        ),
        with(
            "join line",
            |bytes| with_text(bytes, |text| drop(text.parse::<JoinLine>())),
            32,
        ),
        with("configuration", configuration, 512),
        with("apply", apply, 256),
    ]
}

fn with_text(bytes: &[u8], run: impl FnOnce(&str)) {
    if let Ok(text) = std::str::from_utf8(bytes) {
        run(text);
    }
}

fn frames(bytes: &[u8]) {
    let mut buffer = BytesMut::from(bytes);
    while let Ok(Some(frame)) = codec::take_frame(&mut buffer) {
        drop(codec::decode::<RequestFrame>(&frame));
    }
}

fn patch(bytes: &[u8]) {
    let (document, patch) = bytes.split_at(bytes.len() / 2);
    drop(json::merge_patch(document, patch));
}

fn configuration(bytes: &[u8]) {
    with_text(bytes, |text| {
        drop(Config::parse(Path::new("isxd.toml"), text, &|_| None))
    });
}

/// Rows in memory.
#[derive(Default)]
struct Rows(BTreeMap<Bytes, Bytes>, Undo<Bytes>);

impl State for Rows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        Ok(self.0.get(key).cloned())
    }
    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        if start < end {
            for (key, value) in self.0.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end))) {
                if visit(key, value).is_break() {
                    break;
                }
            }
        }
        Ok(())
    }
    fn keep(&mut self, _: isx_state::slice::Slice) {}
    fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        let length = value.as_ref().map_or(0, Bytes::len);
        let before = match value {
            Some(value) => self.0.insert(key.clone(), value),
            None => self.0.remove(&key),
        };
        self.1.note(key, length, before);
    }
    fn begin(&mut self) {
        self.1.begin();
    }
    fn made(&self) -> usize {
        self.1.made()
    }
    fn commit(&mut self) {
        self.1.clear();
    }
    fn undo(&mut self) {
        self.1.take_back(&mut self.0);
    }
}

/// A write as a leader's log would hold it, applied to an entity that has been written before.
fn apply(bytes: &[u8]) {
    let mut writes = Vec::new();
    if let Ok(Request::Write { write, .. }) = codec::decode::<RequestFrame>(bytes).map(|frame| frame.request) {
        writes.push(write);
    }
    let commands = codec::decode::<Payload>(bytes).map_or_else(|_| Vec::new(), |payload| payload.commands);
    writes.extend(commands.into_iter().filter_map(|command| match command {
        Command::Write(command) => Some(command.write),
        _ => None,
    }));
    let mut rows = Rows::default();
    for (round, write) in (0..2).flat_map(|round| writes.iter().map(move |write| (round, write))) {
        let context = Context {
            shard: ShardId(1),
            order: Default::default(),
            wall_ms: 1_000 + round,
            shard_time_ms: 1_000 + round,
            change_at: round,
            is_relinking: false,
        };
        let _ = machine::apply(
            write,
            false,
            context,
            &NoRules,
            &|_| false,
            &mut rows,
            &mut Delta::default(),
        );
    }
}
