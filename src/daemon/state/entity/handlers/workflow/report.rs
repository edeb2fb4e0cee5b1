//! The parts of a run's document that have no copy in its record. Each new version takes them over from the last one.
use std::collections::BTreeMap;

use bytes::Bytes;
use isx_protocol::schema::validate::{check_value, tell};
use isx_protocol::schema::workflow::is_own_field;
use isx_protocol::schema::{Document, FieldType, Schema};
use isx_protocol::workflow::FIELDS_BYTES_MAX;

use crate::entity::document::subject::Subject;

/// Signals of further names are counted under [`OTHERS`].
const NAMES_MAX: usize = 32;
const OTHERS: &str = "...";

/// Numbers of signals by name.
pub(super) type Counts = BTreeMap<String, u64>;

#[derive(Debug, Clone, Default)]
pub(super) struct Report {
    /// The declared fields that the run has set, with their JSON.
    published: BTreeMap<String, String>,
    /// The signals that the function has not taken. They include `dropped`.
    untaken: Counts,
    /// The signals that the function has skipped before a restart.
    dropped: Counts,
    /// The sum of the ages of the backups that the run was restored from. Unit: ms.
    pub(super) postponed_ms: u64,
}

fn add(counts: &mut Counts, name: &str, number: u64) {
    let has_place = counts.len() < NAMES_MAX || counts.contains_key(name);
    let name = if has_place { name } else { OTHERS };
    if number > 0 {
        let count = counts.entry(name.to_owned()).or_default();
        *count = count.saturating_add(number);
    }
}

fn check_field(schema: Option<&Schema>, name: &str, json: &str) -> Result<(), String> {
    let field = schema.and_then(|schema| schema.field(name));
    let field = field.filter(|field| !is_own_field(name) && !matches!(field.kind, FieldType::Index(_)));
    let field = field.ok_or_else(|| format!("the workflow's schema has no field `{name:.100}`"))?;
    match check_value(name, &field.kind, json) {
        found if found.is_empty() => Ok(()),
        found => Err(tell(&found)),
    }
}

impl Report {
    /// Leaves out the fields that no longer fit the schema.
    pub(super) fn of(subject: &Subject, schema: Option<&Schema>) -> Self {
        let is_kept = subject.head.exists && subject.level.guards_signals();
        let Some(document) = is_kept.then(|| Document::parse(&subject.head.document).ok()).flatten() else {
            return Self::default();
        };
        let counts = |name| document.field(name).and_then(|json| serde_json::from_str(json).ok());
        let published = document
            .fields()
            .filter(|(name, json)| !is_own_field(name) && check_field(schema, name, json).is_ok());
        Self {
            published: published
                .map(|(name, json)| (name.to_owned(), json.to_owned()))
                .collect(),
            untaken: counts("untaken").unwrap_or_default(),
            dropped: counts("dropped").unwrap_or_default(),
            postponed_ms: postponed_ms(&document),
        }
    }

    /// Sets fields, or removes them with null. After an error, discard the report.
    pub(super) fn publish(&mut self, fields: &[u8], schema: Option<&Schema>) -> Result<(), String> {
        for (name, json) in Document::parse(fields)?.fields() {
            match json {
                "null" => drop(self.published.remove(name)),
                _ => {
                    check_field(schema, name, json)?;
                    self.published.insert(name.to_owned(), json.to_owned());
                }
            }
        }
        match self.published.values().map(String::len).sum() {
            ..=FIELDS_BYTES_MAX => Ok(()),
            bytes => Err(format!("they have {bytes} bytes; the limit is {FIELDS_BYTES_MAX}")),
        }
    }

    pub(super) fn has_published(&self) -> bool {
        !self.published.is_empty()
    }

    pub(super) fn remove_published(&mut self) {
        self.published.clear();
    }

    pub(super) fn count_signal(&mut self, name: &str) {
        add(&mut self.untaken, name, 1);
    }

    /// Takes a worker's count of its journal's signals. With a restart, those signals are gone.
    pub(super) fn set_untaken(&mut self, counts: &[(String, u64)], is_restart: bool) {
        self.untaken.clone_from(&self.dropped);
        counts
            .iter()
            .for_each(|(name, number)| add(&mut self.untaken, name, *number));
        if is_restart {
            self.dropped.clone_from(&self.untaken);
        }
    }

    pub(super) fn add_to<'d>(&'d self, document: &mut Document<'d>) {
        for (name, counts) in [("untaken", &self.untaken), ("dropped", &self.dropped)] {
            if !counts.is_empty() {
                document.set(name, serde_json::json!(counts).to_string());
            }
        }
        if self.postponed_ms > 0 {
            document.set("postponed", self.postponed_ms.to_string());
        }
        self.published
            .iter()
            .for_each(|(name, json)| document.set(name, json.as_str()));
    }
}

fn postponed_ms(document: &Document<'_>) -> u64 {
    document.field("postponed").and_then(|ms| ms.parse().ok()).unwrap_or(0)
}

/// The document of a run that is restored after this time, if the run is open.
pub(crate) fn postponed(document: &[u8], outage_ms: u64) -> Option<Bytes> {
    let mut document = Document::parse(document).ok()?;
    let is_open = matches!(document.text("state").as_deref(), Some("running" | "parked"));
    document.set(
        "postponed",
        postponed_ms(&document).saturating_add(outage_ms).to_string(),
    );
    is_open.then(|| document.encode())
}
