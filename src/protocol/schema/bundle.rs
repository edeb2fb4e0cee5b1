//! A service's schema together with those of the services it names: all that is needed to judge a write.
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::parse::SchemaError;
use super::{Schema, Versioned};
use crate::released::ApplyLevel;

/// A schema as it is kept and sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaText {
    /// The service.
    pub service: String,
    /// Its version in the cluster: 1 for a service's first.
    pub version: u64,
    /// Which change of the cluster's schemas made it: grows over all services.
    pub revision: u64,
    /// TOML.
    pub text: String,
}

impl SchemaText {
    /// Parses a schema that a cluster has stored. Unlike [`Schema::parse`], it accepts everything that an earlier release accepted.
    pub fn parse(&self) -> Result<Schema, SchemaError> {
        self.parse_at(ApplyLevel::CURRENT)
    }

    fn parse_at(&self, level: ApplyLevel) -> Result<Schema, SchemaError> {
        Schema::parse_at(&self.text, level).or_else(|error| {
            let mut schema = Schema::parse_at(&self.text, ApplyLevel::BE0E491).map_err(|_| error)?;
            schema.fields.sort_by(|one, other| one.name.cmp(&other.name));
            Ok(Schema { level, ..schema })
        })
    }
}

/// A requested schema.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSchema {
    /// The service.
    pub service: String,
    /// TOML.
    pub text: String,
    /// The version that it takes the place of; 0: there is none yet.
    pub expected: u64,
}

/// A version of a schema and how it came to be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaRecord {
    /// The schema.
    pub schema: SchemaText,
    /// Who made it.
    pub by: String,
    /// Why.
    pub because: String,
    /// Wall clock. Unit: ms since 1970.
    pub wall_ms: u64,
}

/// What a shard judges its writes by, as its log holds it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Bundle {
    /// The newest revision among the texts.
    pub revision: u64,
    /// The service's own schema first.
    pub texts: Vec<SchemaText>,
}

/// A bundle that has been read.
#[derive(Debug, Clone, PartialEq)]
pub struct Ruleset {
    /// As in the bundle.
    pub revision: u64,
    /// The service's own schema.
    pub own: Versioned,
    /// Schemas of parents and children.
    pub related: BTreeMap<String, Arc<Schema>>,
}

impl Ruleset {
    /// The level for which it was read.
    pub fn level(&self) -> ApplyLevel {
        self.own.schema.level
    }
}

impl Bundle {
    /// What `service` needs of all schemas; `None` where it has none itself.
    pub fn of(service: &str, all: &BTreeMap<String, SchemaText>) -> Option<Self> {
        let own = all.get(service)?;
        let schema = own.parse().ok()?;
        let mut texts = vec![own.clone()];
        texts.extend(schema.related().into_iter().filter_map(|name| all.get(name)).cloned());
        let revision = texts.iter().map(|text| text.revision).max().unwrap_or(0);
        Some(Self { revision, texts })
    }

    /// Reads the texts.
    pub fn read(&self) -> Result<Ruleset, SchemaError> {
        self.read_at(ApplyLevel::CURRENT)
    }

    /// The same, for changes that are judged by the rules of `level`.
    pub fn read_at(&self, level: ApplyLevel) -> Result<Ruleset, SchemaError> {
        let mut read = Vec::new();
        for text in &self.texts {
            let schema = text.parse_at(level).map_err(|mut error| {
                for problem in &mut error.problems {
                    *problem = format!("schema of {}, version {}: {problem}", text.service, text.version);
                }
                error
            })?;
            let version = text.version;
            let schema = Arc::new(schema);
            read.push((text.service.clone(), Versioned { version, schema }));
        }
        let mut read = read.into_iter();
        let Some((_, own)) = read.next() else {
            return Err(SchemaError {
                problems: vec!["a bundle without schemas".to_owned()],
            });
        };
        Ok(Ruleset {
            revision: self.revision,
            own,
            related: read.map(|(name, versioned)| (name, versioned.schema)).collect(),
        })
    }

    /// Whether it is there at all.
    pub fn is_empty(&self) -> bool {
        self.texts.is_empty()
    }

    /// About how long it is in an entry. Unit: bytes.
    pub fn size(&self) -> usize {
        self.texts
            .iter()
            .map(|text| text.text.len() + text.service.len() + 32)
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_schema_is_readable_although_a_new_one_is_refused() {
        let indexes = (0..65).map(|n| format!("fields.f{n} = {{ type = 'string', index = true }}"));
        let infinite = "fields.f0 = { type = 'number', default = inf }".to_owned();
        for fields in [Vec::from_iter(indexes).join("\n"), infinite] {
            let stored = SchemaText {
                service: "item".to_owned(),
                version: 1,
                revision: 1,
                text: format!("service = 'item'\nparent_relation.box.service = 'box'\n{fields}"),
            };
            assert!(Schema::parse(&stored.text).is_err());
            let schema = stored.parse().unwrap();
            assert!(schema.field("box").is_some() && schema.field("f0").is_some());
        }
    }
}
