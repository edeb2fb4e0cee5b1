//! Mutated bytes into every decoder and into the application of writes: nothing panics, and what one input allocates is
//! bounded by its size. `ISX_FUZZ_SEED` (default 1) chooses the inputs, and `ISX_FUZZ_INPUTS` their number in the sweep; a failure prints
//! the target and the input.
use isx::protocol::codec;
use isx::protocol::message::{Message, PeerFrame};
use isx::protocol::request::{Request, RequestFrame, Response, ResponseFrame};
use isx::protocol::sample::Sampler;

#[path = "../fuzz/targets.rs"]
mod targets;
use targets::{MEMORY_BASE, Target, targets};

fn number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(otherwise)
}

/// Values of every variant, as they are on the wire, and texts that the parsers take.
fn corpus(seed: u64) -> Vec<Vec<u8>> {
    let mut corpus: Vec<Vec<u8>> = Vec::new();
    let mut sampler = Sampler::new(seed);
    for sample in sampler.variants::<Request>() {
        let request = sample.value;
        corpus.push(
            codec::encode(&RequestFrame {
                tag: 1,
                timeout_ms: 1,
                request,
            })
            .to_vec(),
        );
    }
    for sample in sampler.variants::<Response>() {
        let response = sample.value;
        corpus.push(
            codec::encode(&ResponseFrame {
                tag: 1,
                response,
                hint: None,
            })
            .to_vec(),
        );
    }
    for sample in sampler.variants::<Message>() {
        let messages = vec![sample.value];
        corpus.push(codec::encode(&PeerFrame { persisted: 1, messages }).to_vec());
    }
    for text in [
        r#"{"a":1,"b":[1,2.50,{"c":null}],"d":"é\u00e9"}{"a":null,"b":{"c":1}}"#,
        include_str!("../../examples/schemas/campaign.toml"),
        include_str!("../../examples/configs/three-nodes-n1.toml"),
        "isx-join:127.0.0.1:7401:AAAA:isx1.B.C",
        "Title\n\nID;Name;Budget;Starts;Tags;targets.a\r\n1; \"a \"\"é\"\"\nb\" ;1.234,00;31.01.2026 12:30;x;0,5\n",
        "\u{feff}isx.key,name,isx.expires,isx.other\n'=a,b;'-c,2036-01-31T12:00:00Z,\"{\"\"a\"\":1}\"\n",
        r#"[{"_id":{"$oid":"65"},"a":[{"$date":{"$numberLong":"1"}}]},{"key":"a","document":{}}]"#,
        r#"{"Items":[{"pk":{"S":"a"},"m":{"M":{"l":{"L":[{"NS":["1.5"]}]}}}}],"Count":1}"#,
        "Sat, 31st Jan 2026 12:30:05.25 p.m. GMT−03:30",
        "2026-01-31T12:30:00+0100",
        r#"a.b[0]["c d"] != 'é''x' AND n>=1e3 and t contains x y, z or u missing"#,
        r#"<worksheet><dimension ref="A1:B2"/><sheetData><row r="1"><c r="A1" t="s"><v>0</v></c><c t="inlineStr"><is><t>n</t></is></c></row><row><c><f>1</f><v>1.5</v></c><c s="1" t="b"><v>1</v></c></row></sheetData><mergeCells><mergeCell ref="A2:A3"/></mergeCells></worksheet>"#,
        "(1\u{202f}234,50e+3)",
    ] {
        corpus.push(text.as_bytes().to_vec());
    }
    corpus
}

/// Changes an input a little: bits, bytes that are lengths, pieces cut out, doubled, or taken from another input.
fn mutate(rng: &mut fastrand::Rng, corpus: &[Vec<u8>]) -> Vec<u8> {
    let mut input = corpus[rng.usize(..corpus.len())].clone();
    for _ in 0..rng.usize(1..6) {
        if input.is_empty() {
            input.push(rng.u8(..));
        }
        let at = rng.usize(..input.len());
        match rng.u8(..7) {
            0 => input[at] ^= 1 << rng.u8(..8),
            1 => input[at] = *rng.choice(&[0, 1, 0x7f, 0x80, 0xff]).expect("five"),
            2 => input.truncate(at),
            3 => {
                let piece = input[at..(at + rng.usize(1..64)).min(input.len())].to_vec();
                let times = rng.usize(1..200);
                input.splice(at..at, piece.repeat(times));
            }
            4 => {
                // A length of four gigabytes.
                input.splice(at..at, [0xff, 0xff, 0xff, 0xff, 0x0f]);
            }
            5 => {
                let other = &corpus[rng.usize(..corpus.len())];
                let from = rng.usize(..=other.len());
                input.truncate(at);
                input.extend_from_slice(&other[from..]);
            }
            _ => drop(input.remove(at)),
        }
    }
    input
}

/// Runs one input and returns the most memory that it held at once. Unit: bytes.
fn held(target: &Target, input: &[u8]) -> usize {
    allocation_counter::measure(|| (target.run)(input)).bytes_max as usize
}

#[test]
fn no_input_panics_or_costs_more_than_its_size_allows() {
    fuzz(1_000);
}

mod sweep {
    #[test]
    #[ignore = "sweep"]
    fn many_inputs() {
        super::fuzz(super::number("ISX_FUZZ_INPUTS", 100_000));
    }
}

fn fuzz(inputs: u64) {
    let seed = number("ISX_FUZZ_SEED", 1);
    let mut rng = fastrand::Rng::with_seed(seed);
    let targets = targets();
    let mut corpus = corpus(seed);
    for runs in 0..inputs {
        let input = if runs < corpus.len() as u64 {
            corpus[runs as usize].clone()
        } else {
            mutate(&mut rng, &corpus)
        };
        for target in &targets {
            let outcome = std::panic::catch_unwind(|| held(target, &input));
            let shown = || {
                let hex: String = input.iter().take(4096).map(|byte| format!("{byte:02x}")).collect();
                format!(
                    "{}: {} bytes (ISX_FUZZ_SEED={seed}, run {runs}): {hex}",
                    target.name,
                    input.len()
                )
            };
            match outcome {
                Ok(bytes) => {
                    let allowed = MEMORY_BASE + target.per_byte * input.len();
                    assert!(
                        bytes <= allowed,
                        "{bytes} bytes of memory, {allowed} allowed: {}",
                        shown()
                    );
                }
                Err(_) => panic!("a panic, above: {}", shown()),
            }
        }
        // Inputs that were changed are changed again.
        if rng.u8(..) == 0 && corpus.len() < 4_000 && input.len() < 64 << 10 {
            corpus.push(input);
        }
    }
}

#[test]
fn the_counter_finds_what_costs_more_than_its_size() {
    let greedy = Target {
        name: "planted",
        run: |bytes| drop(vec![0_u8; bytes.len() * 1_000 + (1 << 20)]),
        per_byte: 128,
    };
    assert!(held(&greedy, &[0; 10]) > MEMORY_BASE + greedy.per_byte * 10);
}
