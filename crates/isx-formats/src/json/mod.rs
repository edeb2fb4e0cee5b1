//! Turns JSON records into entities. The first object decides the dialect of the file.
mod dialects;
pub(crate) mod split;

use self::split::JsonRecords;
use crate::window::Window;
use crate::{
    Detected, Entity, Format, KEY_SEPARATOR, Options, Problem, Record, Result, Sink, likely_key, listed, object,
    parse_confirmed,
};
use isx_protocol::schema::document::{self, kind_of};
use isx_protocol::schema::{Document, FieldType, Schema};
use isx_protocol::units::parse_instant;
use isx_protocol::{grammar, syntax};

/// The members of a line of `export`.
const ENVELOPE: [&str; 5] = ["key", "document", "expires", "confirmed", "saved"];

pub(crate) fn read(
    window: Window,
    options: &Options,
    schema: Option<&Schema>,
    mut detected: Detected,
    sink: &mut dyn Sink,
) -> Result<u64> {
    let mut records = JsonRecords::new(window)?;
    let is_key = |name: &str| {
        ["key", "_id", "id"].contains(&name)
            || options
                .key_field
                .iter()
                .any(|path| path == name || path.split('.').next() == Some(name))
    };
    if let Some(path) = &options.records {
        records.path = path.split('.').map(str::to_owned).collect();
    } else if let Some(name) = records.find_wrapped_array(is_key)? {
        detected
            .notes
            .push(format!("the records are those of the array `{name:.40}`"));
        records.path.push(name);
    }
    let mut reader = None;
    let renamed = options.rename.iter().map(|(name, _)| ("--rename", name));
    let mut unmatched = Vec::from_iter(options.ignore.iter().map(|name| ("--ignore", name)).chain(renamed));
    while let Some((place, text)) = records.next_record()? {
        if text.as_ref().is_ok_and(|text| text.trim().is_empty()) {
            continue;
        }
        let object = text.as_deref().map(str::trim).map_err(Clone::clone);
        let object = object.and_then(|text| Ok((text, syntax::parse_object(text)?)));
        if let (None, Ok((text, first))) = (&reader, &object) {
            if options.format != Some(Format::Json) && dialects::is_incremental(first) {
                return Err(
                    "it is an incremental export of DynamoDB, whose records include deletes; import a full export"
                        .into(),
                );
            }
            let reader = reader.insert(Reader::detect(first, options, schema));
            sink.detected(reader.describe(text, std::mem::take(&mut detected)));
            if is_export_line(first) && !options.key_field.is_empty() {
                sink.warn(
                    "the records look like lines of `export`, but --key-field stores each whole line as the document; \
                     omit it to import their `document`, `expires` and `confirmed`"
                        .to_owned(),
                );
            }
        }
        let entity = object.and_then(|(text, members)| {
            let reader: &Reader<'_> = reader.as_ref().expect("the first object has made it");
            reader.entity(text, &members, &mut unmatched)
        });
        sink.record(Record {
            place,
            text: text.ok(),
            entity,
        })?;
    }
    for (flag, name) in unmatched {
        sink.warn(format!(
            "{flag} had no effect, because no record has the member `{name:.60}`"
        ));
    }
    if records.has_next_page {
        sink.warn("the file is only a part of a scan: its last page says that another follows".to_owned());
    }
    Ok(records.window.lines())
}

fn is_export_line(members: &Document<'_>) -> bool {
    members.field("key").is_some()
        && members.field("document").is_some()
        && members.fields().all(|(name, _)| ENVELOPE.contains(&name))
}

/// The flags whose names no record has had so far.
type Unmatched<'a> = Vec<(&'static str, &'a String)>;

/// Whether a flag names this member. Case does not count, unless the record has the flag's own spelling.
fn is_named(flag: &str, name: &str, members: &Document<'_>) -> bool {
    flag == name || flag.eq_ignore_ascii_case(name) && members.field(flag).is_none()
}

/// A flag with a name that the envelope lacks applies to its document.
fn is_outer(name: &str, envelope: &Document<'_>) -> bool {
    ENVELOPE.contains(&name) || envelope.field(name).is_some()
}

fn note_matches(members: &Document<'_>, unmatched: &mut Unmatched<'_>) {
    unmatched.retain(|(_, flag)| members.fields().all(|(name, _)| !is_named(flag, name, members)));
}

struct Reader<'a> {
    options: &'a Options,
    schema: Option<&'a Schema>,
    dialect: Format,
    key_paths: Vec<&'a str>,
}

impl<'a> Reader<'a> {
    fn detect(first: &Document<'_>, options: &'a Options, schema: Option<&'a Schema>) -> Self {
        let mut key_paths = Vec::from_iter(options.key_field.iter().map(String::as_str));
        let dialect = options.format.unwrap_or_else(|| match key_paths[..] {
            // Release 0.1.0 stores such records unchanged.
            [name] if first.text(name).is_some() => Format::Json,
            [] if first.field("key").is_some() && first.field("document").is_some() => Format::Json,
            _ if dialects::is_dynamodb(first) => Format::Dynamodb,
            _ if first.field("_id").is_some() => Format::Mongodb,
            _ => Format::Json,
        });
        if dialect == Format::Mongodb && key_paths.is_empty() {
            key_paths.push("_id");
        }
        Self {
            options,
            schema,
            dialect,
            key_paths,
        }
    }

    fn describe(&self, first: &str, mut detected: Detected) -> Detected {
        let format = match self.dialect {
            Format::Mongodb => "MongoDB Extended JSON",
            Format::Dynamodb => "DynamoDB JSON",
            _ => "JSON",
        };
        let key = if self.key_paths.is_empty() {
            "key".to_owned()
        } else {
            self.key_paths.join(KEY_SEPARATOR)
        };
        detected.facts.extend([("format", format.to_owned()), ("key", key)]);

        if self.dialect == Format::Json
            && !self.key_paths.is_empty()
            && ["\"$oid\"", "\"$date\"", "\"$number"]
                .iter()
                .any(|tag| first.contains(tag))
        {
            detected
                .notes
                .push("values such as $oid and $date stay objects; --format mongodb converts them".to_owned());
        }
        detected
    }

    fn entity(&self, text: &str, original: &Document<'_>, unmatched: &mut Unmatched<'_>) -> Result<Entity> {
        let plain = match self.dialect {
            Format::Mongodb => dialects::from_mongodb(text, 0)?,
            Format::Dynamodb => dialects::from_dynamodb(original)?,
            _ if self.key_paths.is_empty() => {
                note_matches(original, unmatched);
                return self.envelope(original, unmatched);
            }
            _ => text.to_owned(),
        };
        let members = Document::parse(plain.as_bytes())?;
        note_matches(&members, unmatched);
        let part = |path: &&str| match find(&members, path)
            .or_else(|| find(&members, dialects::attribute(path)).filter(|_| self.dialect != Format::Json))
            .or_else(|| find(original, path))
        {
            Some(value) => key_text(path, &value),
            None => Err(no_key(format!("no field `{path}`"), &members)),
        };
        let key = self.key_paths.iter().map(part).collect::<Result<Vec<_>>>()?;
        if key.is_empty() {
            return Err(no_key("a DynamoDB export does not name its key".to_owned(), &members));
        }
        let kept = Vec::from_iter(
            self.renamed(&members)
                .filter(|&(name, value)| self.is_stored(name, value)),
        );
        let document = if kept.iter().copied().eq(members.fields()) {
            plain.clone()
        } else {
            object(kept)
        };
        Ok(Entity {
            key: key.join(KEY_SEPARATOR),
            document,
            ..Entity::default()
        })
    }

    /// A schema has no null except to remove a field in a merge, and need not declare the field that the key comes from.
    fn is_stored(&self, name: &str, value: &str) -> bool {
        let Some(schema) = self.schema else { return true };
        match crate::table::columns::declared(schema).any(|(field, _)| field == name) {
            true => {
                value != "null"
                    || self.options.merge
                    || (self.dialect == Format::Json
                        && schema.field(name).is_none_or(|field| field.kind == FieldType::Json))
            }
            false => !self
                .key_paths
                .iter()
                .any(|path| *path == name || (self.dialect != Format::Json && dialects::attribute(path) == name)),
        }
    }

    fn renamed<'m>(&'m self, members: &'m Document<'_>) -> impl Iterator<Item = (&'m str, &'m str)> {
        members
            .fields()
            .filter_map(|(name, value)| Some((self.new_name(name, members)?, value)))
    }

    /// `None` if the member is ignored.
    fn new_name<'m>(&'m self, name: &'m str, members: &Document<'_>) -> Option<&'m str> {
        let Options { ignore, rename, .. } = self.options;
        let renamed = rename.iter().find(|(old, _)| is_named(old, name, members));
        (!ignore.iter().any(|ignored| is_named(ignored, name, members))).then(|| renamed.map_or(name, |(_, new)| new))
    }

    fn has_flags(&self) -> bool {
        !self.options.ignore.is_empty() || !self.options.rename.is_empty()
    }

    fn inner_document(&self, text: &str, envelope: &Document<'_>, unmatched: &mut Unmatched<'_>) -> String {
        let Some(Ok(members)) = self.has_flags().then(|| Document::parse(text.as_bytes())) else {
            return text.to_owned();
        };
        let is_match = |flag: &str, name: &str| !is_outer(name, envelope) && is_named(flag, name, &members);
        unmatched.retain(|(_, flag)| !members.fields().any(|(name, _)| is_match(flag, name)));
        let kept = members
            .fields()
            .filter_map(|(name, value)| match is_outer(name, envelope) {
                true => Some((name, value)),
                false => Some((self.new_name(name, &members)?, value)),
            });
        object(kept)
    }

    fn envelope(&self, members: &Document<'_>, unmatched: &mut Unmatched<'_>) -> Result<Entity> {
        let [key, document, expires, confirmed, saved] = ENVELOPE.map(|wanted| {
            self.renamed(members)
                .find_map(|(name, value)| (name == wanted).then_some(value))
        });
        let unknown = Vec::from_iter(
            self.renamed(members)
                .map(|(name, _)| name)
                .filter(|name| !ENVELOPE.contains(name))
                .take(20),
        );
        let document = match (document, unknown.first()) {
            (Some(document), None) => document,
            (None, None) => return Err("no field `document`".into()),
            (None, Some(_)) => return Err(no_key("no field `document`".to_owned(), members)),
            (Some(_), Some(name)) => {
                let problem = Problem::from(format!(
                    "unknown member `{name:.100}`; an import takes `key`, `document`, `expires` and `confirmed`"
                ));
                return Err(unknown
                    .iter()
                    .fold(problem, |problem, name| problem.suggest("--ignore", name)));
            }
        };
        let expiry = |value: &str| {
            parse_instant(&document::text(value).unwrap_or_default())
                .map_err(|why| format!("`expires` is {value:.60}: {why}"))
        };
        let new_pool = |pool: &str| {
            let may_change = self.has_flags() && !is_outer(pool, members);
            match may_change.then(|| Document::parse(document.as_bytes())) {
                Some(Ok(fields)) => self.new_name(pool, &fields).map(str::to_owned),
                _ => Some(pool.to_owned()),
            }
        };
        Ok(Entity {
            key: key_text("key", key.ok_or("no field `key`")?)?,
            document: self.inner_document(document, members, unmatched),
            expires_ms: expires.filter(|value| *value != "null").map(expiry).transpose()?,
            confirmed: parse_confirmed(confirmed.unwrap_or("{}"), new_pool)?,
            saved: saved.map(isx_protocol::export::parse_origin).transpose()?.map(Box::new),
        })
    }
}

/// A name that contains a dot wins over a path.
fn find(members: &Document<'_>, path: &str) -> Option<String> {
    members.field(path).map(str::to_owned).or_else(|| {
        let by_dots = || {
            let (name, rest) = path.split_once('.')?;
            find(&Document::parse(members.field(name)?.as_bytes()).ok()?, rest)
        };
        let by_subscripts = || {
            let path = grammar::path(path).ok().filter(|_| path.contains('['))?;
            path.get(str::from_utf8(&members.encode()).ok()?).map(str::to_owned)
        };
        by_dots().or_else(by_subscripts)
    })
}

fn key_text(path: &str, value: &str) -> Result<String> {
    if let Some(text) = document::text(value) {
        return Ok(text.into_owned());
    }
    if value.trim_start_matches('-').bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(value.to_owned());
    }
    let problem = Problem::from(format!(
        "`{path}` is {}, {value:.60}; a key must be a string or an integer",
        kind_of(value)
    ));
    let inner = Document::parse(value.as_bytes()).unwrap_or_else(|_| Document::empty());
    let names = Vec::from_iter(inner.fields().map(|(name, _)| name).take(4));
    let names = likely_key(&names)
        .filter(|_| path != "_id")
        .map_or(names, |name| vec![name]);
    Err(names.iter().fold(problem, |problem, name| {
        problem.suggest("--key-field", &format!("{path}.{name}"))
    }))
}

fn no_key(cause: String, members: &Document<'_>) -> Problem {
    if is_export_line(members) {
        return format!("{cause}; a line of `export` needs no --key-field").into();
    }
    let names = Vec::from_iter(members.fields().map(|(name, _)| name));
    let problem = Problem::from(format!(
        "{cause}; --key-field takes the key from one of {}",
        listed(names.iter().copied())
    ));
    let Some(key) = likely_key(&names) else {
        let is_nested = members.fields().any(|(_, value)| value.starts_with(['[', '{']));
        return if is_nested {
            format!("{}, and --records reads a nested array", problem.text).into()
        } else {
            problem
        };
    };
    let sort_key = names.iter().copied().find(|name| name.eq_ignore_ascii_case("sk"));
    [key]
        .into_iter()
        .chain(sort_key)
        .fold(problem, |problem, name| problem.suggest("--key-field", name))
}
