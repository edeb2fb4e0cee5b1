//! `be0e491/protocol.txt`: every variant of protocol 1, as that release's code encodes it. The lines have the form of `types.txt`.
use std::collections::BTreeSet;

use isx::protocol::activity::Body;
use isx::protocol::codec;
use isx::protocol::error::{Code, WireError};
use isx::protocol::hello::{Hello, HelloReply};
use isx::protocol::id::{NodeId, RequestId};
use isx::protocol::request::{REQUEST_ITEMS_MAX, Request, Response, ResponseFrame, Write};
use isx::protocol::sample::Sampler;
use isx::protocol::v1::{self, Incoming};
use isx::protocol::walk::walk;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::describe::{Description, describe};
use super::release::{Release, unhex};

/// The bytes and the meaning of each sample of a root type.
fn samples(root: &str) -> Vec<(Vec<u8>, String)> {
    let sample = |line: &String| {
        let (bytes, meaning) = line.strip_prefix(root)?.strip_prefix(' ')?.split_once(' ')?;
        // Two fields of `ShardDescriptor` have other names in the current code.
        let meaning = meaning
            .replace(" frozen=", " sealed=")
            .replace(" held=None", " frozen=None")
            .replace(" held=Some((until", " frozen=Some((until");
        Some((unhex(bytes), meaning))
    };
    let samples = Vec::from_iter(Release::first().lines("protocol.txt").iter().filter_map(sample));
    assert!(!samples.is_empty(), "{root}");
    samples
}

pub fn requests() -> impl Iterator<Item = Vec<u8>> {
    samples("RequestFrame").into_iter().map(|(bytes, _)| bytes)
}

fn check<T: Serialize + DeserializeOwned>(root: &str) -> Vec<Description> {
    let check = |(bytes, meaning): (Vec<u8>, String)| {
        let value: T = codec::decode(&bytes).expect(&meaning);
        assert_eq!(codec::encode(&value), bytes, "{meaning}");
        let description = describe(&value);
        assert_eq!(description.text, meaning);
        description
    };
    samples(root).into_iter().map(check).collect()
}

fn read(request: impl Serialize) -> Result<Incoming, codec::CodecError> {
    v1::read(&codec::encode(&(1u64, 1u32, request)))
}

#[test]
fn requests_keep_their_meaning() {
    check::<Hello>("Hello");
    let mut kinds = BTreeSet::new();
    for (bytes, meaning) in samples("RequestFrame") {
        let found = match v1::read(&bytes).expect(&meaning) {
            Incoming::Frame(frame) => {
                kinds.insert(frame.request.call().name);
                let added = format!(" key=None signs=false) token=({})", ["0u8"; 32].join(" "));
                describe(&frame).text.replace(&added, ")")
            }
            Incoming::CreateToken {
                tag,
                timeout_ms,
                ttl_s,
                allowed,
            } => {
                kinds.insert("CreateToken");
                let approve = allowed.needs_approval;
                format!(
                    "(tag={tag}u64 timeout_ms={timeout_ms}u32 request=CreateToken(ttl_s={ttl_s}u64 approve={approve}))"
                )
            }
        };
        assert_eq!(found, meaning);
        assert!(v1::read(&[&bytes[..], &[0]].concat()).is_err(), "{meaning}");
    }
    assert_eq!(kinds.len(), 42);
}

#[test]
fn answers_keep_their_meaning_and_gain_no_variant() {
    let mut pinned = check::<v1::ResponseFrame>("ResponseFrame");
    pinned.extend(check::<HelloReply>("HelloReply"));
    pinned.extend(check::<Code>("Code"));
    pinned.extend(check::<Body>("Body"));
    for bytes in requests() {
        if let Ok(Incoming::Frame(frame)) = v1::read(&bytes) {
            pinned.push(describe(&frame));
        }
    }
    let known = BTreeSet::from_iter(pinned.into_iter().flat_map(|sample| sample.variants));
    let mut sent = BTreeSet::new();
    for sample in walk::<ResponseFrame>().samples {
        let current: ResponseFrame = codec::decode(&sample.bytes).expect("a frame");
        sent.extend(describe(&v1::ResponseFrame::from(current)).variants);
    }
    let unknown = Vec::from_iter(sent.difference(&known));
    assert!(unknown.is_empty(), "translate these in `v1/response.rs`: {unknown:?}");
}

#[test]
fn an_error_keeps_its_class_and_text() {
    let known = samples("Code").len();
    for (index, &code) in Code::ALL.iter().enumerate() {
        let response = Response::Error(WireError::new(code, "why"));
        let sent = v1::ResponseFrame::from(ResponseFrame {
            tag: 1,
            response,
            hint: None,
        });
        let (_, _, error, _): (u64, u32, WireError, Option<()>) =
            codec::decode(&codec::encode(&sent)).expect("an error");
        assert_eq!((error.class(), &*error.text), (code.class(), "why"));
        assert!(Code::ALL[..known].contains(&error.code), "{code}");
        assert_eq!(error.code == code, index < known, "{code}");
    }
}

#[test]
fn requests_have_the_current_bounds() {
    for (count, fits) in [(REQUEST_ITEMS_MAX, true), (REQUEST_ITEMS_MAX + 1, false)] {
        assert_eq!(
            read(Request::MayStop {
                nodes: vec![NodeId(1); count]
            })
            .is_ok(),
            fits
        );
        // A renumbered variant: `Question::Plan` with `Goal::Split`.
        let plan = (37u32, 0u32, 9u32, 1u64, vec!["key"; count], None::<()>, None::<()>);
        assert_eq!(read(plan).is_ok(), fits);
    }
    assert!((42u32..100).all(|variant| read(variant).is_err()));
}

#[test]
fn no_request_id_counts_as_numbered() {
    let write = Write {
        id: RequestId(0x9000_0000_0000_00c1),
        ..Sampler::new(1).value().expect("a write")
    };
    let expected = Request::ChosenIdWrite(write.clone(), None);
    assert!(matches!(read(Request::Write(write)), Ok(Incoming::Frame(frame)) if frame.request == expected));
}
