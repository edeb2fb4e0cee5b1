//! A schema's `[workflow]` table, which makes each entity of the service a run.
use super::handler::Handler;
use super::validate::{check_value, tell};
use super::{Field, FieldType, Schema};
use crate::workflow::HANDLER;

/// The values of a run's field `state`.
pub const STATES: [&str; 6] = ["pending", "running", "parked", "completed", "failed", "cancelled"];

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
}

impl Workflow {
    /// Checks the input of a run.
    pub fn check_input(&self, json: &str) -> Result<(), String> {
        let found = self.input.as_ref().map(|kind| check_value("input", kind, json));
        found
            .filter(|found| !found.is_empty())
            .map_or(Ok(()), |found| Err(tell(&found)))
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
        let text = || FieldType::String {
            min_length: None,
            max_length: None,
        };
        let fields = [
            ("cancelling", FieldType::Boolean),
            ("ended", FieldType::Timestamp),
            ("entries", FieldType::Integer { min: None, max: None }),
            ("error", text()),
            ("parent", text()),
            ("result", FieldType::Json),
            ("run", text()),
            ("started", FieldType::Timestamp),
            ("state", FieldType::Enum(STATES.map(String::from).to_vec())),
            ("waiting", text()),
        ];
        let field = |(name, kind): (&str, FieldType)| Field {
            name: name.to_owned(),
            kind,
            required: name == "state",
            default: None,
            index: name == "state",
        };
        fields.map(field).to_vec()
    }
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
            ("workflow = {}\nfields.n.type = 'integer'", "fields: a workflow"),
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
