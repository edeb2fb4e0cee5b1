//! The conditions and operations of an `[[accept]]` or a `[[compensation]]`.
use bytes::Bytes;

use super::{Accept, Document, FieldType, Schema, Taken};
use crate::commit::{Edit, EditOp, Editor};
use crate::predicate::Predicate;

/// Conditions and operations whose operands can be the parameters of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Procedure {
    /// Each with the parameter that replaces its value. A path that starts with `$` reads a parameter too.
    pub(super) conditions: Vec<(Predicate, Option<String>)>,
    pub(super) edits: Vec<(Edit, Option<String>)>,
    /// Pools that start a new period.
    pub(super) resets: Vec<String>,
}

impl Accept {
    /// Each field that this table sets from a parameter of `call`, with that parameter.
    pub fn assignments(&self, call: &str) -> impl Iterator<Item = (&str, &str)> {
        let applies = self.call_name().or(self.compensated()) == Some(call);
        let copies = self
            .copy
            .iter()
            .map(|(field, parameter)| (field.as_str(), parameter.as_str()));
        let edits = self.procedure.iter().flat_map(|procedure| &procedure.edits);
        let edits = edits.filter_map(|(edit, parameter)| Some((edit.path.root().0, parameter.as_deref()?)));
        copies.chain(edits).filter(move |_| applies)
    }

    /// The name of the call that it accepts.
    pub fn call_name(&self) -> Option<&str> {
        match &self.what {
            Taken::Call(name) => Some(name),
            _ => None,
        }
    }

    /// The top-level fields that its operations change.
    pub(super) fn edited(&self) -> impl Iterator<Item = &str> {
        let edits = self.procedure.iter().flat_map(|procedure| &procedure.edits);
        edits.map(|(edit, _)| edit.path.root().0)
    }

    /// The name of the call whose refusal it compensates.
    pub(super) fn compensated(&self) -> Option<&str> {
        match &self.what {
            Taken::Compensation(name) => Some(name),
            _ => None,
        }
    }
}

impl Schema {
    /// The parameters of an accepted call: name, type where a field implies one, and whether the caller must give it. The bounds of
    /// the type apply to the field, not to the parameter.
    pub fn parameters(&self, accept: &Accept) -> Vec<(String, Option<&FieldType>, bool)> {
        let mut all: Vec<(String, Option<&FieldType>, bool)> = Vec::new();
        let mut add = |name: Option<&str>, kind, is_required| {
            let Some(name) = name else { return };
            match all.iter_mut().find(|known| known.0 == name) {
                Some(known) => (known.1, known.2) = (known.1.or(kind), known.2 || is_required),
                None => all.push((name.to_owned(), kind, is_required)),
            }
        };
        for (field, name) in &accept.copy {
            add(Some(name), self.field(field).map(|field| &field.kind), false);
        }
        if let Some(procedure) = &accept.procedure {
            for (edit, name) in &procedure.edits {
                add(
                    name.as_deref(),
                    self.operand_type(&edit.path, edit.op.takes_item()).ok(),
                    true,
                );
            }
            for (test, name) in &procedure.conditions {
                add(
                    name.as_deref(),
                    self.operand_type(&test.path, test.op.takes_item()).ok(),
                    true,
                );
                add(test.path.root().0.strip_prefix('$'), None, true);
            }
        }
        all
    }

    /// The pools that a call from `service` resets.
    pub fn resets(&self, service: &str, call: &str) -> &[String] {
        let fits = |accept: &&Accept| {
            accept.call_name() == Some(call) && accept.from.as_deref().is_none_or(|from| from == service)
        };
        let procedure = self
            .accepts
            .iter()
            .find(fits)
            .and_then(|accept| accept.procedure.as_ref());
        procedure.map_or(&[], |procedure| &procedure.resets)
    }

    /// The compensation for a call that an entity of `service` refuses.
    pub fn compensation(&self, service: &str, call: &str) -> Option<&Accept> {
        let mut all = self.accepts.iter();
        all.find(|accept| accept.compensated() == Some(call) && accept.from.as_deref() == Some(service))
    }

    /// Returns why the conditions of `accept` refuse a message, if they do.
    pub(super) fn unmet(
        &self,
        accept: &Accept,
        params: &Document<'_>,
        before: Option<&Document<'_>>,
    ) -> Option<String> {
        let conditions = &accept.procedure.as_ref()?.conditions;
        let mut named = Document::empty();
        params
            .fields()
            .for_each(|(name, value)| named.push(&format!("${name}"), value));
        let mut on_params = Editor::new(named, None);
        let mut on_fields = Editor::new(before.cloned().unwrap_or_else(Document::empty), Some(self));
        conditions.iter().find_map(|(test, name)| {
            let test = Predicate::new(test.path.clone(), test.op, argument(params, name, &test.value));
            let editor = if test.path.root().0.starts_with('$') {
                &mut on_params
            } else {
                &mut on_fields
            };
            match editor.test(&test) {
                Ok(None) => None,
                Ok(Some(_)) if !accept.reason.is_empty() => Some(accept.reason.clone()),
                Ok(Some(found)) => Some(format!("`{test:.200}` is false: {found}")),
                Err(why) => Some(format!("`{test:.200}`: {why}")),
            }
        })
    }

    /// Applies the operations of `procedure`. All parameters that they name must be present.
    pub(super) fn edited(
        &self,
        procedure: &Procedure,
        params: &Document<'_>,
        document: Document<'_>,
    ) -> Result<Bytes, String> {
        let mut editor = Editor::new(document, Some(self));
        for (edit, name) in &procedure.edits {
            let edit = Edit::new(edit.op, edit.path.clone(), argument(params, name, &edit.value));
            editor.apply(&edit).map_err(|why| format!("`{edit:.200}`: {why}"))?;
        }
        editor.finish()
    }

    /// Reports the conditions and operations of `accept` that could never work.
    pub(super) fn check_procedure(&self, accept: &Accept, place: &str, say: &mut impl FnMut(String, String)) {
        let Some(procedure) = &accept.procedure else { return };
        if !matches!(accept.what, Taken::Call(_) | Taken::Compensation(_))
            && (!procedure.edits.is_empty() || !self.parameters(accept).is_empty())
        {
            say(
                place.to_owned(),
                "only a `call` can have `ops` and parameters".to_owned(),
            );
        }
        for name in &procedure.resets {
            if !matches!(accept.what, Taken::Call(_) | Taken::Compensation(_)) {
                say(format!("{place}.reset"), "only a `call` can reset a pool".to_owned());
            } else if !self.pools.iter().any(|pool| pool.field == *name) {
                say(format!("{place}.reset"), format!("there is no pool `{name}`"));
            }
        }
        for (at, (test, name)) in procedure.conditions.iter().enumerate() {
            let checked = self
                .operand_type(&test.path, test.op.takes_item())
                .and_then(|kind| match name {
                    None if test.op.takes_value() => kind.check_operand(&test.value),
                    _ => Ok(()),
                });
            if let (Err(why), false) = (checked, test.path.root().0.starts_with('$')) {
                say(format!("{place}.if[{at}]"), format!("`{}`: {why}", test.path));
            }
        }
        for (at, (edit, name)) in procedure.edits.iter().enumerate() {
            let checked = self.operand_type(&edit.path, edit.op.takes_item()).and_then(|kind| {
                let is_number = matches!(
                    kind,
                    FieldType::Integer { .. } | FieldType::Number { .. } | FieldType::Json
                );
                match (edit.op, name) {
                    (EditOp::Inc | EditOp::Dec, _) if !is_number => Err("the field is not a number".to_owned()),
                    (EditOp::Remove, _) | (_, Some(_)) => Ok(()),
                    _ => kind.check_operand(&edit.value),
                }
            });
            if let Err(why) = checked {
                say(format!("{place}.ops[{at}]"), format!("`{edit}`: {why}"));
            }
        }
    }
}

fn argument<'a>(params: &'a Document<'_>, name: &Option<String>, constant: &'a str) -> &'a str {
    name.as_ref().and_then(|name| params.field(name)).unwrap_or(constant)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_procedure_that_cannot_work_is_refused_with_its_place() {
        let fields = "service = 'a'\nfields.n = { type = 'integer' }\nfields.s = { type = 'string' }\n";
        for (table, problem) in [
            ("accept = [{ call = 'c', if = ['m > 0'] }]", "accept (c).if[0]: `m`"),
            ("accept = [{ call = 'c', if = ['n > amount'] }]", "is not a number"),
            (
                "accept = [{ call = 'c', if = ['n > $a + 1'] }]",
                "not the name of a parameter",
            ),
            ("accept = [{ on = 'put', if = ['$a > 1'] }]", "only a `call`"),
            (
                "accept = [{ call = 'c', ops = [{ op = 'inc', path = 's', param = 'a' }] }]",
                "ops[0]: `inc s`",
            ),
            (
                "accept = [{ call = 'c', ops = [{ op = 'add', path = 'n', value = 1 }] }]",
                "not a list",
            ),
            (
                "accept = [{ call = 'c', ops = [{ op = 'inc', path = 'n' }] }]",
                "either `value` or `param`",
            ),
            ("compensation = [{ call = 'c', to = 'a' }]", "at least one operation"),
        ] {
            let error = Schema::parse(&format!("{fields}{table}")).unwrap_err().to_string();
            assert!(error.contains(problem), "{table}: {error}");
        }
    }
}
