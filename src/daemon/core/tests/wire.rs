//! What must hold of every type that is read from bytes: found by walking the types, so that the next field is in it.
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use isx_property::prelude::*;
use isx_property::{check, collection, sample};
use isx_protocol::backup::RECORDS_BYTES_MAX;
use isx_protocol::codec::{self, CodecError};
use isx_protocol::decode::{DEPTH_MAX, DecodeError, LISTS_PER_BYTE};
use isx_protocol::request::{DOCUMENT_BYTES_MAX, Request};
use isx_protocol::sample::Sampler;
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::shard_map::MapView;
use isx_protocol::text::{self, Alphabet};
use isx_protocol::walk::{self, Sample, Walked};
use isx_protocol::{hello, message, request};
use isx_state::command::Payload;
use isx_state::directory::DirectoryCommand;
use isx_state::entity::messages::message::{Letter, Parked, Partner, Rejections, Source};
use isx_state::entity::pools::tentative::{self, Reservation};
use isx_state::entity::schemas::schema::{self, ChildRow};
use isx_state::entity::timers::timer::Timer;

/// A thread of a node has 2 MiB; reading a value may take this much of it. Unit: bytes.
const STACK_BYTES: usize = 256 << 10;

/// What reading a short value may hold, whatever its lengths claim: room for some items in each list that is open.
/// Unit: bytes.
const HELD_BYTES_MAX: u64 = 256 << 10;

/// One type, as the tests need it.
struct Type {
    name: &'static str,
    walk: fn() -> Walked,
    read: fn(&[u8]) -> Result<(), CodecError>,
    agrees: fn(&Sample) -> bool,
    survives: fn(&Made),
}

fn of<T: Serialize + DeserializeOwned + 'static>() -> Type {
    Type {
        name: std::any::type_name::<T>(),
        walk: walk::walk::<T>,
        read: |bytes| codec::decode::<T>(bytes).map(drop),
        agrees: walk::agrees::<T>,
        survives: survives::<T>,
    }
}

/// What is read off the wire first, and what lies in it as bytes that are read later.
fn types() -> Vec<Type> {
    vec![
        of::<request::RequestFrame>(),
        of::<request::ResponseFrame>(),
        of::<hello::Hello>(),
        of::<hello::HelloReply>(),
        of::<message::PeerFrame>(),
        of::<message::SnapshotHeader>(),
        of::<message::SnapshotManifest>(),
        of::<message::SnapshotReply>(),
        of::<message::SnapshotPart>(),
        of::<Payload>(),
        of::<Letter>(),
        of::<Parked>(),
        of::<Partner>(),
        of::<Rejections>(),
        of::<Source>(),
    ]
}

#[expect(
    clippy::disallowed_types,
    reason = "how much stack reading takes shows only on a thread of its own"
)]
fn on_a_small_stack(job: impl FnOnce() + Send + 'static) {
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(job);
    thread.expect("a thread").join().expect("no panic");
}

#[test]
fn no_type_lies_in_itself() {
    for kind in types() {
        let walked = (kind.walk)();
        assert!(walked.cycles.is_empty(), "{}: {:#?}", kind.name, walked.cycles);
    }
}

#[test]
fn the_deepest_value_of_each_type_is_read_on_a_small_stack() {
    for kind in types() {
        let walked = (kind.walk)();
        // Half of what the decoder allows: a type may grow without its author thinking of this bound.
        assert!(walked.depth <= DEPTH_MAX / 2, "{}: {} deep", kind.name, walked.depth);
        println!("{}: {} deep, {} samples", kind.name, walked.depth, walked.samples.len());
        let (read, deepest) = (kind.read, walked.deepest);
        on_a_small_stack(move || read(&deepest).expect("it was made from the type"));
    }
}

/// What a list can hold in numbers is never so small on the wire that the decoder takes it for an attack.
#[test]
fn no_list_that_we_write_is_refused_for_its_memory() {
    /// Enums with short variants of which few come at once.
    const FEW: [&str; 2] = ["message::Message", "command::Command"];
    for kind in types() {
        for (name, item) in (kind.walk)().items {
            let is_few = FEW.iter().any(|few| name.ends_with(few));
            assert!(
                is_few || item.memory <= LISTS_PER_BYTE * item.wire,
                "{name}: {item:?} in {}",
                kind.name
            );
        }
    }
}

#[test]
fn a_list_of_many_small_lies_is_refused() {
    // `PeerFrame { persisted: 0, messages: [Ping { at: 0 }, ..] }`: two bytes each, hundreds in memory.
    let ping = codec::encode(&message::Message::Ping { at: 0 });
    let frame = |count: usize| {
        let length = codec::encode(&count);
        [&[0], &length[..], &ping.repeat(count)].concat()
    };
    assert!(codec::decode::<message::PeerFrame>(&frame(100)).is_ok());
    let refused = Err(CodecError::Malformed(DecodeError::Memory));
    assert_eq!(codec::decode::<message::PeerFrame>(&frame(100_000)).map(drop), refused);
}

#[test]
fn what_the_walk_makes_is_what_is_written() {
    for kind in types() {
        for sample in (kind.walk)().samples {
            assert!((kind.agrees)(&sample), "{}: {:?}", kind.name, sample.bytes);
        }
    }
}

/// What a value is made of, and what happens to its bytes.
#[derive(Debug, Clone)]
struct Made {
    seed: u64,
    items: usize,
    text: String,
    bytes: Vec<u8>,
    cut: sample::Index,
    changes: Vec<(sample::Index, u8)>,
}

fn made() -> impl Strategy<Value = Made> {
    let parts = (any::<u64>(), 0..4_usize, ".{0,12}", collection::vec(any::<u8>(), 0..12));
    let harm = (
        any::<sample::Index>(),
        collection::vec(any::<(sample::Index, u8)>(), 1..4),
    );
    (parts, harm).prop_map(|((seed, items, text, bytes), (cut, changes))| Made {
        seed,
        items,
        text,
        bytes,
        cut,
        changes,
    })
}

fn survives<T: Serialize + DeserializeOwned>(made: &Made) {
    let name = std::any::type_name::<T>();
    let mut sampler = Sampler::new(made.seed);
    (sampler.items, sampler.depth_max) = (made.items, 12);
    (sampler.text, sampler.bytes) = (made.text.clone(), made.bytes.clone());
    // Some types refuse some texts.
    let Ok(value) = sampler.value::<T>() else { return };
    let returns = |value: &T| {
        let bytes = codec::encode(value);
        let read = codec::decode::<T>(&bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(codec::encode(&read), bytes, "{name}");
        bytes
    };
    let mut bytes = returns(&value).to_vec();
    if bytes.is_empty() {
        return;
    }
    let cut = codec::decode::<T>(&bytes[..made.cut.index(bytes.len())]);
    for &(at, byte) in &made.changes {
        let at = at.index(bytes.len());
        bytes[at] = byte;
    }
    // What is still a value is one like another.
    for read in [cut, codec::decode::<T>(&bytes)].into_iter().flatten() {
        returns(&read);
    }
}

#[test]
fn whatever_is_written_comes_back_and_harmed_bytes_are_no_trouble() {
    let mut types = types();
    types.extend([
        of::<ChildRow>(),
        of::<schema::Sums>(),
        of::<Reservation>(),
        of::<tentative::Sums>(),
        of::<Timer>(),
        of::<DirectoryCommand>(),
        of::<MapView>(),
        of::<ShardClock>(),
    ]);
    check(made(), |made| types.iter().for_each(|kind| (kind.survives)(&made)));
}

/// A type as none may be on the wire.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Nest {
    Leaf,
    Inner(Box<Nest>),
    Many { all: Vec<Nest>, maybe: Option<Box<Nest>> },
}

#[test]
fn a_type_that_lies_in_itself_is_found_and_costs_no_stack() {
    let cycles = walk::walk::<Nest>().cycles;
    assert!(cycles.iter().any(|way| way.contains("Nest")), "{cycles:?}");
    for byte in [1, 2] {
        on_a_small_stack(move || {
            // `Inner(Inner(..` and `Many { all: [Many { ..`, 64 thousand times.
            let bytes: Vec<u8> = match byte {
                1 => vec![1; 64 << 10],
                _ => [2, 1].repeat(64 << 10),
            };
            let read = codec::decode::<Nest>(&bytes);
            assert_eq!(read, Err(CodecError::Malformed(DecodeError::Depth)));
        });
    }
}

#[test]
fn lengths_are_believed_only_as_far_as_bytes_are_there() {
    let claims: [&[u8]; 3] = [
        &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01],
        &[0xff, 0xff, 0xff, 0xff, 0x0f],
        &[0x80, 0x80, 0x40],
    ];
    for kind in types() {
        for sample in (kind.walk)().samples {
            for at in sample.lengths {
                for claim in claims {
                    let bytes = [&sample.bytes[..at], claim, &sample.bytes[at + 1..]].concat();
                    let mut read = Ok(());
                    let held = allocation_counter::measure(|| read = (kind.read)(&bytes)).bytes_max;
                    assert!(
                        held <= HELD_BYTES_MAX,
                        "{} at {at}: {held} bytes for {}",
                        kind.name,
                        bytes.len()
                    );
                    let is_told = matches!(read, Err(CodecError::Malformed(DecodeError::Length(_))));
                    assert!(is_told, "{} at {at}: {read:?}", kind.name);
                }
            }
        }
    }
}

/// A backup record holds a whole document and its metadata. Nothing else may be longer than a document.
fn longest(of: &str, field: &str) -> usize {
    match (of, field) {
        ("ShardStep::Load" | "CutPart", "records") => RECORDS_BYTES_MAX,
        _ => DOCUMENT_BYTES_MAX,
    }
}

/// Checks each text and byte string of each form of a type: there is a bound for it, and it is kept.
fn texts_are_bounded<T: Serialize + DeserializeOwned>() {
    let walked = walk::walk::<T>();
    let stated = |(of, field): &(String, String)| text::RULES.iter().any(|rule| rule.of == of && rule.field == field);
    let places = walked.texts.iter().chain(&walked.byte_strings);
    let missing: Vec<_> = places.filter(|place| !stated(place)).collect();
    assert!(missing.is_empty(), "no bound is stated for {missing:#?}");
    for sample in walked.samples {
        let with = |at: usize, text: &[u8]| -> T {
            let length = codec::encode(&(text.len() as u64));
            let bytes = [&sample.bytes[..at], &length, text, &sample.bytes[at + 2..]].concat();
            codec::decode(&bytes).expect("only a text has changed")
        };
        let value: T = codec::decode(&sample.bytes).expect("made from the type");
        text::check(&value).expect("short texts of letters");
        for (at, place) in sample.texts.iter().chain(&sample.byte_strings) {
            let long = vec![b'a'; longest(&place.0, &place.1) + 1];
            let why = text::check(&with(*at, &long)).expect_err("it is too long").to_string();
            // Operators read it: they know the field, and no type of ours.
            assert!(why.contains(&place.1) && !why.contains(&place.0), "{place:?}: {why}");
        }
        for (at, (of, field)) in &sample.texts {
            let is_refused = text::check(&with(*at, b"\x1b[2J")).is_err();
            let rule = text::RULES.iter().find(|rule| rule.of == of && rule.field == field);
            let may_be_any = rule.is_some_and(|rule| rule.alphabet == Alphabet::Any);
            assert_eq!(is_refused, !may_be_any, "{of} {field}");
        }
    }
}

#[test]
fn every_text_from_outside_has_a_bound() {
    texts_are_bounded::<Request>();
    texts_are_bounded::<DirectoryCommand>();
}

#[test]
fn the_bounds_are_in_order_and_none_is_looser_than_a_document() {
    assert!(text::RULES.is_sorted_by_key(|rule| (rule.of, rule.field)));
    for rule in text::RULES {
        assert!(
            rule.min <= rule.max && rule.max <= longest(rule.of, rule.field),
            "{rule:?}"
        );
        // A text of any alphabet is either parsed later, or isx's own.
        let (of, variant) = rule.of.split_once("::").unwrap_or((rule.of, ""));
        assert_eq!(text::rule(of, variant, rule.field), Some(rule));
    }
}

/// The most that an answer can have, from the bounds of what is in it. Unit: bytes.
pub(crate) fn most_of(response: &str) -> Option<usize> {
    use isx_protocol::activity::{FEED_VALUES_MAX, NAME_BYTES_MAX, PAIR_VIEW_MAX, REASON_BYTES_MAX, REJECTIONS_KEPT};
    use isx_protocol::change::{CHANGES_BYTES_MAX, TRACES_MAX};
    use isx_protocol::key::{ENTITY_KEY_BYTES_MAX, SERVICE_NAME_BYTES_MAX};
    use isx_protocol::op::OP_BYTES_MAX;
    use isx_protocol::operator::PLAN_STEPS_MAX;
    use isx_protocol::request::*;
    use isx_protocol::schema::SCHEMA_BYTES_MAX;
    use isx_protocol::shard_map::{MAP_BASE_BYTES_MAX, MAP_PART_BYTES, SCHEMAS_BYTES_MAX};
    use isx_protocol::tentative::{ENDED_KEPT, LEDGER_ITEMS_MAX, OPEN_OPERATIONS_MAX};
    use isx_protocol::text::{PEM_BYTES_MAX, POSITION_BYTES_MAX, TOKEN_BYTES_MAX, WORD_BYTES_MAX};
    use isx_protocol::user::CERTIFICATES_TOLD_MAX;

    /// Numbers, lengths and tags of one item.
    const FEW: usize = 100;
    /// Limits of the core, which this layer does not see: operations that are kept, versions of a schema, sampled keys,
    /// copies of a shard.
    const OPS: usize = 264;
    const VERSIONS: usize = 64;
    const SAMPLES: usize = 512;
    const COPIES: usize = 8;
    const ENTITY: usize = SERVICE_NAME_BYTES_MAX + 1 + ENTITY_KEY_BYTES_MAX;
    const SENT: usize = ENTITY + NAME_BYTES_MAX + 40;
    const WRITTEN: usize = ENTITY + FEW + 10_000 * SENT;
    const SENDS: usize = 2 * (REASON_BYTES_MAX + 10) + FEW;
    // A message, or what it was refused for.
    const BODY: usize = DOCUMENT_BYTES_MAX + REASON_BYTES_MAX + 2 * NAME_BYTES_MAX + FEW;
    const REJECTIONS: usize = REJECTIONS_KEPT * (ENTITY + NAME_BYTES_MAX + REASON_BYTES_MAX + FEW);
    const SHARD: usize = 2 * POSITION_BYTES_MAX + COPIES * 21 + 128 * 10 + FEW;
    const FEEDS: usize = FEED_VALUES_MAX * (64 + 11);
    const BLOCKERS: usize = 10_000 * 400;

    Some(match response {
        "Error" => BLOCKERS + SHARD + 4_000,
        "Entity" => DOCUMENT_BYTES_MAX + FEEDS + FEW,
        "Written" | "Request" => WRITTEN,
        // The listing ends behind the item that fills it.
        "Listed" => LIST_BYTES_MAX + DOCUMENT_BYTES_MAX + 2 * ENTITY + FEW,
        // `outbox::check` counts each message with at least three times its size here, less 88 bytes.
        "Committed" => (isx_state::limits::MADE_BYTES_MAX + 10_000 * 88) / 3 + ENTITY + FEW + DOCUMENT_BYTES_MAX,
        "Trust" => 4 * PEM_BYTES_MAX + CERTIFICATES_TOLD_MAX * 5 * FEW,
        "MessageOutcome" => REASON_BYTES_MAX + FEW,
        "Reservations" => {
            (OPEN_OPERATIONS_MAX as usize + isx_protocol::reservation::OUTCOMES_KEPT)
                * (ENTITY + NAME_BYTES_MAX + REASON_BYTES_MAX + FEW)
        }
        "Operations" => {
            (OPEN_OPERATIONS_MAX as usize + ENDED_KEPT) * (ENTITY + NAME_BYTES_MAX + REASON_BYTES_MAX + FEW)
        }
        "Ledger" => 2 * LEDGER_ITEMS_MAX as usize * (2 * ENTITY + NAME_BYTES_MAX + FEW),
        "Map" => MAP_PART_BYTES * 3 / 2 + MAP_BASE_BYTES_MAX + SHARD,
        // Peers, counters, findings and waits beside the copies.
        "Status" => {
            use isx_protocol::waits::*;
            let waits = WaitCode::ALL.len() * WAITS_TOLD_MAX * (WAIT_DETAIL_BYTES_MAX + WAIT_ON_MAX * 11 + FEW);
            STATUS_BYTES_MAX + MAP_BASE_BYTES_MAX / 2 + waits
        }
        "Indexes" => SCHEMA_BYTES_MAX + 2 * MAP_BASE_BYTES_MAX,
        "Rebuild" => (isx_protocol::schema::rebuild::TASKS_MAX + 2) * (ENTITY + POSITION_BYTES_MAX + FEW),
        "Routes" => isx_protocol::routes::POSITIONS_MAX * (SHARD + FEW) + MAP_BASE_BYTES_MAX,
        "Ids" | "Asked" | "Settings" | "SchemaRevision" => FEW,
        // One sentence that names an entity or a handler.
        "Skipped" => 2 * ENTITY + 10 * FEW,
        "Split" => 2 * SHARD,
        "Shard" => SHARD,
        "Token" => TOKEN_BYTES_MAX,
        "Op" => 2 * SCHEMA_BYTES_MAX + OP_BYTES_MAX,
        "Samples" => SAMPLES * (ENTITY + 4),
        "Told" => PLAN_STEPS_MAX * 300 + MAP_BASE_BYTES_MAX + BLOCKERS / 2,
        // Each with what it says while it runs.
        "Ops" => OPS * (OP_BYTES_MAX + 10_000),
        "Pair" => LIST_BYTES_MAX + BODY + PAIR_VIEW_MAX * FEW + REJECTIONS,
        "Children" => CHILDREN_PER_ANSWER * (ENTITY + FEEDS + 10),
        "Schemas" => (VERSIONS * SCHEMA_BYTES_MAX).max(SCHEMAS_BYTES_MAX) + VERSIONS * 3_000,
        "Joined" => MAP_BASE_BYTES_MAX + 2 * PEM_BYTES_MAX + FEW,
        "Registered" => MAP_BASE_BYTES_MAX,
        "Activities" => {
            let pairs = ACTIVITY_ITEMS_MAX as usize * (ENTITY + SENDS);
            let messages = 2 * (LIST_BYTES_MAX + BODY) + 2 * ACTIVITY_ITEMS_MAX as usize * FEW;
            // Messages are told of one pair only.
            pairs.max(messages + SENDS) + REJECTIONS + FEW
        }
        "ActivitiesListed" => ACTIVITY_ITEMS_MAX as usize * (2 * ENTITY + SENDS),
        // Between nodes: as many as there were parcels in a frame, each at most this.
        "Receipts" => 5_000 * (SHARD / 2),
        "Verified" => COPIES * 500 + 2 * SHARD,
        "Changed" => CHANGES_BYTES_MAX + DOCUMENT_BYTES_MAX + 5 * ENTITY,
        // A stream is the largest kind. After 1 MiB of entities that share a place, it takes one more entity's versions at that place:
        // 256 KiB of rows and the row that exceeds them, each as an old and a new document, and the current document.
        "Retained" => (1 << 20) + 2 * (2 * (256 << 10) + DOCUMENT_BYTES_MAX) + DOCUMENT_BYTES_MAX + 1_024 * 2 * ENTITY,
        // A page ends with the record that fills its 64 KiB of rows, and JSON expands those.
        "Backup" => RECORDS_BYTES_MAX + 12 * (64 << 10) + FEW,
        // The largest kinds are the keys of a scan, and the plan of an undo, whose passes name each service twice.
        "Job" => (LIST_ITEMS_MAX as usize * ENTITY).max(3 * MAP_BASE_BYTES_MAX),
        "Gateway" => 8 * WORD_BYTES_MAX + FEW,
        // The busiest shards, each with a figure for every slot of an hour; the other topics are smaller.
        "Inspected" => {
            use isx_protocol::inspection::*;
            let slots = (SAMPLES_KEPT_S / SLOT_S) as usize;
            TRAFFIC_SHARDS_MAX * (FEW + slots * 12)
                + (TRAFFIC_ENTITIES_MAX + SLOW_KEPT) * (POSITION_BYTES_MAX + 3 * FEW)
        }
        // The largest kind. Tasks and listings end with the item that fills 1 MiB.
        "Inbox" => isx_state::limits::HANDLER_STATS_BYTES_MAX + FEW,
        "Signed" => 2 * PEM_BYTES_MAX + FEW,
        "Certificates" => CERTIFICATES_TOLD_MAX * (2 * WORD_BYTES_MAX + 100),
        // 256 kinds of requests with five outcomes, and a line for each of their buckets.
        "Metrics" | "MetricsProtobuf" => 256 * 5 * 20 * 200 + MAP_BASE_BYTES_MAX / 2,
        "History" => {
            // The versions may each tell of a message, too. Only of what was refused is there a reason.
            let refused = (TRACES_MAX + REJECTIONS_KEPT) * REASON_BYTES_MAX;
            (4 * TRACES_MAX + REJECTIONS_KEPT + 16) * (ENTITY + NAME_BYTES_MAX + FEW) + refused + 16 * 1_000
        }
        _ => return None,
    })
}

#[test]
fn every_answer_fits_a_frame() {
    let names = isx_protocol::sample::names_of::<request::Response>();
    assert!(names.len() > 20);
    for name in names {
        let most = most_of(name).unwrap_or_else(|| panic!("nobody has said how large {name} can be"));
        assert!(most < codec::FRAME_BYTES_MAX, "{name} may have {most} bytes");
    }
}

#[test]
fn a_request_of_very_many_items_is_not_read() {
    // `Send { to: [position; n] .. }`: a position of one byte takes 32 in memory.
    let frame = |count: usize| {
        let length = codec::encode(&(count as u64));
        [
            &[1, 1, 1, 1, b'a', 1, b'a', 0, 0, 4],
            &length[..],
            &vec![0; count],
            &[2, 0, 0, 0],
        ]
        .concat()
    };
    let read = |count| codec::decode_within::<request::RequestFrame>(&frame(count), request::REQUEST_ITEMS_MAX);
    assert!(read(request::REQUEST_ITEMS_MAX).is_ok());
    let refused = Err(CodecError::Malformed(DecodeError::Items));
    assert_eq!(read(request::REQUEST_ITEMS_MAX + 1), refused);
    assert_eq!(most_of("SomethingNew"), None);
}
