//! Pinned bytes of serialized types. A line of `types.txt` or `wire.txt` has a root type, bytes, and the release's description
//! of those bytes.
use std::collections::BTreeSet;

use isx_protocol::codec::{self, CodecError};
use isx_protocol::sample::Sampler;
use isx_protocol::walk::walk;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::describe::{Description, describe};
use super::meaning::Renames;
use super::release::{Release, hex, unhex};

/// A type whose values are stored or sent on their own.
pub struct Root {
    name: &'static str,
    /// Decodes a value, then encodes and describes it.
    read: fn(&[u8]) -> Reading,
    candidates: fn() -> Vec<Vec<u8>>,
}

type Reading = Result<(Vec<u8>, Description), CodecError>;

impl Root {
    /// `name` is the first word of the type's lines, and stays when the type is renamed.
    pub fn of<T: Serialize + DeserializeOwned>(name: &'static str) -> Self {
        Self {
            name,
            read: |bytes| codec::decode::<T>(bytes).map(|value| (codec::encode(&value).to_vec(), describe(&value))),
            // Random values have distinct numbers. The walk supplies each variant that they miss.
            candidates: || {
                let random = (0..1_500).filter_map(|seed| {
                    let mut sampler = Sampler::new(seed);
                    (sampler.items, sampler.text) = (usize::from(seed >= 300), "a".to_owned());
                    Some(codec::encode(&sampler.value::<T>().ok()?).to_vec())
                });
                let walked = walk::<T>().samples.into_iter().map(|sample| sample.bytes);
                random.rev().chain(walked).collect()
            },
        }
    }
}

pub struct Sample {
    pub root: String,
    pub bytes: Vec<u8>,
    pub description: String,
}

pub fn read(release: &Release, file: &str) -> Vec<Sample> {
    let sample = |line: &String| {
        let words: Vec<&str> = line.splitn(3, ' ').collect();
        Sample {
            root: words[0].to_owned(),
            bytes: unhex(words[1]),
            description: words[2].to_owned(),
        }
    };
    release.lines(file).iter().map(sample).collect()
}

/// Fails unless each sample decodes, encodes to the same bytes, and keeps its [meaning](super::meaning).
pub fn check(samples: &[Sample], roots: &[Root]) -> Result<(), String> {
    let mut renames = Renames::default();
    for Sample {
        root,
        bytes,
        description,
    } in samples
    {
        let fail = |why: String| format!("{why}\nreleased: {root} {} {description}", hex(bytes));
        let root = roots.iter().find(|known| known.name == root);
        let root = root.ok_or_else(|| fail("no such root".to_owned()))?;
        let (encoded, current) = (root.read)(bytes).map_err(|error| fail(error.to_string()))?;
        if encoded != *bytes {
            return Err(fail(format!("encodes to {}", hex(&encoded))));
        }
        renames.compare(description, &current.text).map_err(fail)?;
    }
    renames.check()
}

/// The lines to pin, and the Rust types in them. Each type, variant and side of an option occurs in `times` different samples,
/// if there are as many.
pub fn choose(roots: &[Root], times: usize) -> (Vec<String>, BTreeSet<&'static str>) {
    let (mut lines, mut seen) = (Vec::new(), vec![BTreeSet::new(); times]);
    for root in roots {
        // `encodings.txt` needs values in which any two of Raft's fields differ.
        let at_least = if root.name == "ReplicaMeta" { 4 } else { 1 };
        let mut chosen = BTreeSet::new();
        for bytes in (root.candidates)() {
            let (_, description) = (root.read)(&bytes).expect(root.name);
            let is_needed = chosen.len() < at_least || !description.forms.is_subset(&seen[times - 1]);
            if is_needed && chosen.insert(bytes.clone()) {
                for form in description.forms {
                    seen.iter_mut().any(|forms| forms.insert(form));
                }
                lines.push(format!("{} {} {}", root.name, hex(&bytes), description.text));
            }
        }
    }
    let types = seen[0].iter().flat_map(|(name, _)| name.split(['<', '>']));
    (lines, types.collect())
}

#[test]
fn a_rename_passes_and_a_swap_does_not() {
    let released = [(0, "A(x=7u64 y=7u64)"), (1, "B(x=7u64 y=7u64)")].map(|(tag, description)| Sample {
        root: "Example".to_owned(),
        bytes: vec![tag, 7, 7],
        description: description.to_owned(),
    });
    macro_rules! passes {
        ($($variants:tt)*) => {{
            #[derive(Serialize, serde::Deserialize)]
            enum Example { $($variants)* }
            check(&released, &[Root::of::<Example>("Example")]).is_ok()
        }};
    }
    assert!(passes! { A { x: u64, y: u64 }, B { x: u64, y: u64 }, C });
    assert!(passes! { A { x: u64, z: u32 }, C((u64, u64)) });
    assert!(!passes! { B { x: u64, y: u64 }, A { x: u64, y: u64 } });
    assert!(!passes! { C { x: u64, y: u64 }, A { x: u64, y: u64 }, B { x: u64, y: u64 } });
    assert!(!passes! { A { y: u64, x: u64 }, B { x: u64, y: u64 } });
    assert!(!passes! { A { x: i64, y: u64 }, B { x: u64, y: u64 } });
    assert!(!passes! { A { x: u64, y: u64, z: bool }, B { x: u64, y: u64 } });
    assert!(!passes! { A { x: u64, y: u64 } });
}
