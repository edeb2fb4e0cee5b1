//! `types.txt`: golden bytes of every wire and stored type. A line has a root type, bytes, and what those bytes mean.
use std::collections::BTreeSet;

use isx::daemon::core::command::Payload;
use isx::daemon::core::entity::{head, message as rows, schema, tentative};
use isx::daemon::core::state;
use isx::protocol::sample::Sampler;
use isx::protocol::walk::walk;
use isx::protocol::{activity, codec, error, hello, message, operator, request};
use raft::eraftpb;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::describe::{Description, describe};
use super::release::{Release, hex, input, unhex};
use super::source;

struct Root {
    name: &'static str,
    /// Decodes a value, then encodes and describes it.
    read: fn(&[u8]) -> Reading,
    samples: fn() -> Vec<Vec<u8>>,
}

type Reading = Result<(String, Description), codec::CodecError>;

impl Root {
    fn of<T: Serialize + DeserializeOwned>(name: &'static str) -> Self {
        Self {
            name,
            read: |bytes| codec::decode::<T>(bytes).map(|value| (hex(&codec::encode(&value)), describe(&value))),
            // Random values have distinct numbers. The walk supplies each variant that they miss.
            samples: || {
                let random = (0..600).filter_map(|seed| {
                    let mut sampler = Sampler::new(seed);
                    (sampler.items, sampler.text) = (usize::from(seed >= 100), "a".to_owned());
                    Some(codec::encode(&sampler.value::<T>().ok()?).to_vec())
                });
                random
                    .rev()
                    .chain(walk::<T>().samples.into_iter().map(|sample| sample.bytes))
                    .collect()
            },
        }
    }

    fn fact(&self, bytes: &[u8]) -> String {
        match (self.read)(bytes) {
            Ok((encoded, description)) => format!("{} {encoded} {}", self.name, description.text),
            Err(error) => format!("{} {} {error}", self.name, hex(bytes)),
        }
    }
}

/// The other types occur inside these. The first three also do, but their variants make shorter lines alone.
fn roots() -> Vec<Root> {
    vec![
        Root::of::<error::Code>("Code"),
        Root::of::<activity::Body>("Body"),
        Root::of::<isx::protocol::waits::WaitCode>("WaitCode"),
        Root::of::<hello::Hello>("Hello"),
        Root::of::<hello::HelloReply>("HelloReply"),
        Root::of::<request::RequestFrame>("RequestFrame"),
        Root::of::<request::Response>("Response"),
        Root::of::<request::ResponseFrame>("ResponseFrame"),
        Root::of::<message::RaftMessage>("RaftMessage"),
        Root::of::<message::PeerFrame>("PeerFrame"),
        Root::of::<message::SnapshotHeader>("SnapshotHeader"),
        Root::of::<message::SnapshotManifest>("SnapshotManifest"),
        Root::of::<message::SnapshotReply>("SnapshotReply"),
        Root::of::<message::SnapshotPart>("SnapshotPart"),
        Root::of::<Payload>("Payload"),
        Root::of::<isx::protocol::raft_codec::Adapter<eraftpb::ConfChangeV2>>("ConfChangeV2"),
        Root::of::<state::LogBatch>("LogBatch"),
        Root::of::<state::ReplicaMeta>("ReplicaMeta"),
        Root::of::<state::StoreIdentity>("StoreIdentity"),
        Root::of::<state::StagedCopy>("StagedCopy"),
        Root::of::<operator::ConfigChange>("ConfigChange"),
        Root::of::<head::Remembered>("Remembered"),
        Root::of::<head::SchemaMark>("SchemaMark"),
        Root::of::<head::Expiry>("Expiry"),
        Root::of::<isx::protocol::access_list::AccessList>("AccessList"),
        Root::of::<isx::protocol::reclaim::Retention>("Retention"),
        Root::of::<isx::protocol::reclaim::Residue>("Residue"),
        Root::of::<isx::protocol::reservation::Reservation>("ReservationOutcome"),
        Root::of::<isx::protocol::inbox::CallState>("CallState"),
        Root::of::<rows::Letter>("Letter"),
        Root::of::<rows::Partner>("Partner"),
        Root::of::<rows::Source>("Source"),
        Root::of::<rows::Tally>("Tally"),
        Root::of::<rows::Parked>("Parked"),
        Root::of::<rows::Rejections>("Rejections"),
        Root::of::<schema::ChildRow>("ChildRow"),
        Root::of::<schema::Sums>("Aggregates"),
        Root::of::<tentative::Reservation>("Reservation"),
        Root::of::<tentative::Sums>("PoolSums"),
        Root::of::<tentative::Requests>("Requests"),
    ]
}

/// The root type and the bytes of each line.
pub fn samples(release: &Release) -> Vec<(String, Vec<u8>)> {
    let sample = |line: &String| {
        let words: Vec<&str> = line.splitn(3, ' ').collect();
        (words[0].to_owned(), unhex(words[1]))
    };
    release.lines("types.txt").iter().map(sample).collect()
}

#[test]
fn released_bytes_keep_their_meaning() {
    let roots = roots();
    for release in Release::all() {
        let fact = |(name, bytes): &(String, Vec<u8>)| Some(roots.iter().find(|root| root.name == name)?.fact(bytes));
        release.check(
            "types.txt",
            &samples(&release).iter().filter_map(fact).collect::<Vec<_>>(),
        );
    }
}

/// A test cannot name a private type, and no data directory has all variants. So their declarations are pinned.
#[test]
fn private_stored_types_keep_their_declarations() {
    let serialized = source::all_items().iter().filter(|item| item.is_serialized);
    let facts: Vec<String> = serialized.flat_map(source::Item::layout).collect();
    for release in Release::all() {
        release.check("private-types.txt", &facts);
    }
}

#[test]
fn changes_that_survive_a_round_trip_are_found() {
    macro_rules! fact {
        ($($variants:tt)*) => {{
            #[derive(Serialize, Deserialize)]
            enum Example { $($variants)* }
            Root::of::<Example>("Example").fact(&[0, 7, 7])
        }};
    }
    let released = fact!(A { x: u64, y: u64 }, B { x: u64, y: u64 });
    assert_eq!(released, fact!(A { x: u64, y: u64 }, B { x: u64, y: u64 }, C));
    assert_ne!(released, fact!(B { x: u64, y: u64 }, A { x: u64, y: u64 }));
    assert_ne!(released, fact!(A { y: u64, x: u64 }));
    assert_ne!(released, fact!(A { x: u32, y: u64 }));
    assert_ne!(
        released,
        fact!(A {
            x: u64,
            y: u64,
            z: bool
        })
    );
}

#[test]
#[ignore = "records a new release"]
fn record() {
    let (mut facts, mut seen) = (Vec::new(), BTreeSet::new());
    for root in roots() {
        // `encodings.txt` needs values in which any two of Raft's fields differ.
        let at_least = if root.name == "ReplicaMeta" { 4 } else { 1 };
        for (index, bytes) in (root.samples)().into_iter().enumerate() {
            let (_, description) = (root.read)(&bytes).expect(root.name);
            if index < at_least || !description.forms.is_subset(&seen) {
                seen.extend(description.forms);
                facts.push(root.fact(&bytes));
            }
        }
    }
    let names: BTreeSet<&str> = seen.iter().flat_map(|(name, _)| name.split(['<', '>'])).collect();
    let exempt = input("unpinned-types.txt");
    let (mut private, mut missed) = (Vec::new(), Vec::new());
    for item in source::all_items().iter().filter(|item| item.is_serialized) {
        let path = format!("{}::{}", item.module, item.name);
        // A module's public path can skip the group that holds it.
        let ending = format!(
            "::{}::{}",
            item.module.rsplit("::").next().unwrap_or_default(),
            item.name
        );
        let is_sampled = names.iter().any(|name| *name == path || name.ends_with(&ending));
        match item.is_public && item.is_reachable {
            _ if is_sampled || exempt.iter().any(|prefix| path.starts_with(prefix)) => {}
            true => missed.push(path),
            false => private.extend(item.layout()),
        }
    }
    assert!(
        missed.is_empty(),
        "add to `roots` or to inputs/unpinned-types.txt: {missed:#?}"
    );
    let release = Release::to_record();
    release.record("types.txt", &facts);
    release.record("private-types.txt", &private);
    super::encodings::record(&release);
}
