mod cases;
mod json;
mod round_trip;
mod tables;
mod workbooks;

use clap::Parser;

use super::*;

const SCHEMA: &str = r#"
service = "item"
[fields]
name = { type = "string" }
zip_code = { type = "string" }
count = { type = "integer" }
price = { type = "number" }
open = { type = "boolean" }
starts = { type = "timestamp" }
status = { type = "enum", values = ["active", "on_hold"] }
tags = { type = "list", items = { type = "string" } }
address = { type = "object", fields = { city = { type = "string" }, floor = { type = "integer" } } }
note = { type = "json" }
"#;

impl Sink for Vec<Record> {
    fn detected(&mut self, _: Detected) {}

    fn record(&mut self, record: Record) -> Result<()> {
        self.push(record);
        Ok(())
    }
}

/// Gives a few bytes at a time, as a pipe may.
struct Trickle(io::Cursor<Vec<u8>>);

impl io::Read for Trickle {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = out.len().min(if self.0.position() < 300 { 1 } else { 4_093 });
        self.0.read(&mut out[..count])
    }
}

fn options(flags: &str) -> Options {
    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        options: Options,
    }
    Flags::parse_from(["import"].into_iter().chain(flags.split_whitespace())).options
}

fn records(input: &[u8], flags: &str, schema: Option<&str>) -> (Vec<Record>, Result<u64>) {
    let options = options(flags);
    let (schema, mut all) = (schema.map(|text| Schema::parse(text).unwrap()), Vec::new());
    let end = read(
        Box::new(Trickle(io::Cursor::new(input.to_vec()))),
        &options,
        schema.as_ref(),
        &mut all,
    );
    assert!(
        all.windows(2)
            .all(|pair| pair[0].place.offset + pair[0].place.bytes <= pair[1].place.offset)
    );
    (all, end)
}

/// One line for each record: `KEY DOCUMENT` or `rejected LINE: WHY FLAGS`. An unreadable rest is `refused: WHY FLAGS`.
fn outcome(input: impl AsRef<[u8]>, flags: &str, schema: Option<&str>) -> String {
    let (all, end) = records(input.as_ref(), flags, schema);
    let why = |problem: Problem| format!("{} {}", problem.text, problem.flags.join(" "));
    let lines = all.into_iter().map(|record| match record.entity {
        Ok(entity) => format!(
            "{} {}",
            entity.key,
            String::from_utf8(isx_protocol::export::compact(entity.document.as_bytes())).unwrap()
        ),
        Err(problem) => format!("rejected {}: {}", record.place.line, why(problem)),
    });
    Vec::from_iter(lines.chain(end.err().map(|problem| format!("refused: {}", why(problem))))).join("\n")
}

/// `*` in `expected` stands for any part of a line.
#[track_caller]
fn check(input: impl AsRef<[u8]>, flags: &str, schema: Option<&str>, expected: &str) {
    let found = outcome(&input, flags, schema);
    let matches = |(line, pattern): (&str, &str)| {
        let rest = pattern
            .split('*')
            .try_fold(line, |rest, part| Some(rest.split_once(part)?.1));
        line.starts_with(pattern.split('*').next().unwrap())
            && rest.is_some_and(|rest| rest.trim().is_empty() || pattern.ends_with('*'))
    };
    let is_right =
        found.lines().count() == expected.lines().count() && found.lines().zip(expected.lines()).all(matches);
    assert!(
        is_right,
        "{:.300} {flags}\nfound:\n{found:.900}\nexpected:\n{expected:.900}",
        String::from_utf8_lossy(input.as_ref())
    );
}
