//! A schema's `[workflow]` table, which makes each entity of the service a run.
use super::handler::Handler;
use super::validate::{check_value, tell};
use super::{Field, FieldType, Schema};
use crate::workflow::HANDLER;

/// The values of a run's field `state`.
pub const STATES: [&str; 6] = ["pending", "running", "parked", "completed", "failed", "cancelled"];

/// The fields that the cluster sets in a run's document, by name.
#[rustfmt::skip]
const OWN_FIELDS: [&str; 13] = [
    "cancelling", "dropped", "ended", "entries", "error", "parent", "postponed", "result", "run", "started", "state", "untaken", "waiting",
];

/// Whether the cluster sets this field of a run. The run publishes all others.
pub fn is_own_field(name: &str) -> bool {
    OWN_FIELDS.contains(&name)
}

/// The settings of a workflow.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Workflow {
    /// How long a run is kept after its end, or while it has signals but no start. Unit: ms.
    pub keep_ms: u64,
    /// `None` allows any value.
    pub input: Option<FieldType>,
    /// The names of its signals. `None` allows all.
    pub signals: Option<Vec<String>>,
    /// The types of those signals that have one.
    pub signal_types: Vec<(String, FieldType)>,
    /// Whether a key without a started run takes signals.
    pub early_signals: bool,
}

impl Workflow {
    /// Checks the input of a run.
    pub fn check_input(&self, json: &str) -> Result<(), String> {
        check("input", self.input.as_ref(), json)
    }

    /// The declared type of a signal.
    pub fn signal_type(&self, name: &str) -> Option<&FieldType> {
        self.signal_types
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, kind)| kind)
    }

    /// Checks the value of a signal.
    pub fn check_signal(&self, name: &str, json: &str) -> Result<(), String> {
        check(name, self.signal_type(name), json)
    }

    /// The handler through which workers take runs. Nothing can call it.
    pub(super) fn handler() -> Handler {
        Handler {
            clients: false,
            from: Some(Vec::new()),
            ..Handler::new(HANDLER)
        }
    }

    /// The fields of a run's document, by name.
    pub(super) fn fields() -> Vec<Field> {
        let kind = |name| match name {
            "cancelling" => FieldType::Boolean,
            "started" | "ended" => FieldType::Timestamp,
            "entries" | "postponed" => FieldType::Integer { min: None, max: None },
            "result" | "untaken" | "dropped" => FieldType::Json,
            "state" => FieldType::Enum(STATES.map(String::from).to_vec()),
            _ => FieldType::String {
                min_length: None,
                max_length: None,
            },
        };
        let field = |name: &'static str| Field {
            name: name.to_owned(),
            kind: kind(name),
            required: name == "state",
            default: None,
            index: name == "state",
        };
        OWN_FIELDS.map(field).to_vec()
    }
}

fn check(place: &str, kind: Option<&FieldType>, json: &str) -> Result<(), String> {
    let found = kind.map(|kind| check_value(place, kind, json));
    found
        .filter(|found| !found.is_empty())
        .map_or(Ok(()), |found| Err(tell(&found)))
}

impl Schema {
    /// The settings of the workflow, if the service is one.
    pub fn workflow(&self) -> Option<&Workflow> {
        self.workflow.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workflow_that_cannot_work_is_refused_with_its_place() {
        for (table, problem) in [
            ("workflow.keep = '0s'", "workflow.keep"),
            ("workflow.signals = ['a b']", "workflow.signals"),
            (
                "workflow.input = { type = 'integer', min = 2, max = 1 }",
                "workflow.input",
            ),
            (
                "workflow = {}\nfields.state.type = 'integer'",
                "fields.state: the cluster sets",
            ),
            (
                "workflow = {}\nfields.n = { type = 'integer', default = 1 }",
                "fields.n: a run starts without",
            ),
            ("workflow.signals.'a b'.type = 'json'", "workflow.signals"),
            (
                "workflow.signals.go = { type = 'integer', min = 2, max = 1 }",
                "workflow.signals.go",
            ),
            ("workflow = {}\nhandler.h = {}", "handler: a workflow"),
        ] {
            let error = Schema::parse(&format!("service = 'a'\n{table}"))
                .unwrap_err()
                .to_string();
            assert!(error.contains(problem), "{table}: {error}");
        }
    }

    #[test]
    fn a_workflow_has_an_index_of_its_states_and_no_direct_writes() {
        let schema = Schema::parse("service = 'a'\n[workflow]\ninput.type = 'integer'").unwrap();
        assert!(schema.field("state").unwrap().index && !schema.allows_direct_writes());
        assert!(schema.workflow().unwrap().check_input("\"7\"").is_err());
    }
}
