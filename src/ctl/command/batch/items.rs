//! The items of a batch. All are checked before the first is sent, so they wait in a temporary file.
use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, Seek as _, Write as _};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;

use crate::command::entity::consent::{count_deletes, expiry_ms};
use crate::error::CtlError;
use crate::exit;
use crate::files::{self, temporary_file_error};
use crate::render::text::counted;
use isx_formats::JsonRecords;
use isx_protocol::commit::Commit;
use isx_protocol::error::without_claims;
use isx_protocol::id::RequestId;
use isx_protocol::request::{Change, Condition, Write};
use isx_protocol::syntax;

const FIELDS: [&str; 9] = [
    "op",
    "service",
    "key",
    "document",
    "ifVersion",
    "ifAbsent",
    "requestId",
    "ttlSeconds",
    "commit",
];
/// Lines that an error names.
const WRONG_NAMED: usize = 10;

pub(super) struct Item {
    pub(super) line: u64,
    pub(super) op: String,
    pub(super) write: Write,
    /// Its line names its id, so it may have been sent before.
    pub(super) is_repeat: bool,
}

pub(super) struct Items {
    /// The line number, a space, the text and a zero byte for each item.
    spool: BufReader<File>,
    pub(super) deletes: usize,
    pub(super) has_expiry: bool,
}

impl Items {
    /// A file with an invalid item changes nothing.
    pub(super) fn read(path: &Path, first_line: u64) -> Result<Self, CtlError> {
        let unreadable = |problem| files::unreadable(path, &problem);
        let mut records = JsonRecords::open(files::open(path)?).map_err(unreadable)?;
        if records.is_array() && first_line == 1 {
            return Err(unreadable(
                "it is a JSON array, and a batch takes one JSON object on each line".into(),
            ));
        }
        let mut spool = BufWriter::new(tempfile::tempfile().map_err(temporary_file_error)?);
        let (mut deletes, mut previous, mut invalid, mut causes) = (0, 0, 0, Vec::new());
        let mut has_expiry = false;
        while let Some((place, text)) = records.next_record().map_err(unreadable)? {
            let line = place.line;
            let parsed = match &text {
                _ if line < first_line => continue,
                // Resuming at this line would repeat the first of them.
                _ if std::mem::replace(&mut previous, line) == line => Err("it has more than one item".to_owned()),
                Ok(text) => parse(line, text).map(|item| (item, text)),
                Err(problem) => Err(problem.text.clone()),
            };
            match parsed {
                Ok((item, text)) => {
                    deletes += count_deletes(&item.write.change);
                    has_expiry |= expiry_ms(&item.write.change).is_some();
                    write!(spool, "{line} {text}\0").map_err(temporary_file_error)?;
                }
                Err(why) => {
                    invalid += 1;
                    causes.extend((invalid <= WRONG_NAMED).then(|| format!("line {line}: {why}")));
                }
            }
        }
        if invalid > 0 {
            let mut error = CtlError::new(
                exit::INVALID,
                format!("`{}` has {}", path.display(), counted(invalid, "invalid line")),
            );
            error.causes = causes;
            return Err(error.next("isxctl batch --help"));
        }
        let spool = spool
            .rewind()
            .and_then(|()| Ok(spool.into_inner()?))
            .map_err(temporary_file_error)?;
        Ok(Self {
            spool: BufReader::new(spool),
            deletes,
            has_expiry,
        })
    }

    pub(super) fn rewind(&mut self) -> Result<(), CtlError> {
        self.spool.rewind().map_err(temporary_file_error)
    }

    pub(super) fn next(&mut self) -> Result<Option<Item>, CtlError> {
        let Some(bytes) = (&mut self.spool)
            .split(0)
            .next()
            .transpose()
            .map_err(temporary_file_error)?
        else {
            return Ok(None);
        };
        let item = String::from_utf8_lossy(&bytes)
            .split_once(' ')
            .and_then(|(line, text)| parse(line.parse().ok()?, text).ok());
        item.map(Some)
            .ok_or_else(|| temporary_file_error(std::io::ErrorKind::InvalidData.into()))
    }
}

fn parse(line: u64, text: &str) -> Result<Item, String> {
    let fields = syntax::parse_object(text)?;
    if let Some((name, _)) = fields.fields().find(|(name, _)| !FIELDS.contains(name)) {
        return Err(format!("`{name}` is none of {}", FIELDS.join(", ")));
    }
    let string = |name: &str| {
        fields
            .text(name)
            .map(String::from)
            .ok_or(format!("`{name}` must be a string"))
    };
    let document = || {
        let raw = fields.field("document").filter(|raw| raw.starts_with('{'));
        raw.map(|raw| Bytes::copy_from_slice(raw.as_bytes()))
            .ok_or("`document` must be an object")
    };
    let (op, service) = (string("op")?, string("service")?);
    let change = match op.as_str() {
        other if other != "commit" && fields.field("commit").is_some() => {
            return Err(format!("a {other} has no `commit`"));
        }
        "put" => Change::Put(document()?),
        "post" if fields.field("key").is_some() => return Err("a post has no `key`: the router makes one".to_owned()),
        "post" => Change::Post(document()?),
        "patch" => Change::Patch(document()?),
        "delete" => Change::Delete,
        "commit" if fields.field("document").or(fields.field("ttlSeconds")).is_some() => {
            return Err("a commit has its document and `ttlSeconds` inside `commit`".to_owned());
        }
        "commit" => {
            let commit = fields.field("commit").ok_or("`commit` must be an object")?;
            Change::Commit(Commit::from_json(commit.as_bytes()).map_err(|error| error.text)?)
        }
        other => return Err(format!("`op` is put, post, patch, delete or commit, not `{other}`")),
    };
    let key = if op == "post" { String::new() } else { string("key")? };
    let condition = match (fields.field("ifVersion").map(str::parse), fields.field("ifAbsent")) {
        (None, None | Some("false")) => Condition::Always,
        (None, Some("true")) => Condition::IfAbsent,
        (Some(Ok(version)), None) => Condition::IfVersion(version),
        _ => {
            return Err(
                "`ifVersion` is a number, `ifAbsent` is true or false, and an item has one of them at most".to_owned(),
            );
        }
    };
    let named = fields.field("requestId").map(|_| {
        string("requestId")?
            .parse::<RequestId>()
            .map_err(|error| error.to_string())
    });
    let named = named.transpose()?;
    let mut write = Write {
        service,
        key,
        id: named.unwrap_or_else(RequestId::fresh),
        condition,
        change,
    };
    if let Some(seconds) = fields.field("ttlSeconds") {
        let seconds = seconds.parse().map_err(|_| "`ttlSeconds` must be a whole number")?;
        write = write
            .with_ttl(Duration::from_secs(seconds))
            .map_err(|error| error.text)?;
    }
    write.check().map_err(|error| without_claims(error.text))?;
    Ok(Item {
        line,
        op,
        write,
        is_repeat: named.is_some(),
    })
}
