//! Respells the conditions and schedules of a schema file before it is stored.
//!
//! Replicas parse a stored schema by rules that can never change. So what users may write in a condition or a schedule today is
//! translated here into the spelling that means the same under those rules.
use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use isx_protocol::grammar::{self, Condition};
use isx_protocol::predicate;
use isx_state::cron;

/// A string of the schema that replicas would misread or refuse.
struct Respelling {
    /// Such as `accept[0].if[1]`.
    place: String,
    span: Range<usize>,
    typed: String,
    /// The strings to store in its place, or why there are none.
    meant: Result<Vec<String>, String>,
}

/// Returns the text to store, or the problems.
pub fn respell(mut text: String) -> Result<String, Vec<String>> {
    let mut problems = Vec::new();
    for Respelling { place, span, meant, .. } in find(&text).into_iter().rev() {
        match meant {
            Ok(all) => {
                let strings = Vec::from_iter(all.into_iter().map(|one| toml::Value::String(one).to_string()));
                text.replace_range(span, &strings.join(", "));
            }
            Err(why) => problems.insert(0, format!("{place}: {why}")),
        }
    }
    if problems.is_empty() { Ok(text) } else { Err(problems) }
}

/// Describes each condition and schedule of a stored schema that does not mean what it seems to say.
pub fn misread(stored: &str) -> Vec<String> {
    let describe = |Respelling {
                        place, typed, meant, ..
                    }| match (predicate::stored(&typed), meant) {
        (Ok(read), _) if place.starts_with("accept") => {
            format!("{place} compares `{}` with the one value {}", read.path, read.value)
        }
        (_, Ok(_)) => format!("{place} `{typed}` fires if either day field matches, unlike a crontab"),
        (_, Err(why)) => format!("{place}: {why}"),
    };
    find(stored).into_iter().map(describe).collect()
}

/// In the order of the text. A text that is not TOML has none.
fn find(text: &str) -> Vec<Respelling> {
    let Ok(top) = DeTable::parse(text).map(Spanned::into_inner) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    let mut note = |place, value: &Spanned<DeValue<'_>>, respell: &dyn Fn(&str) -> Result<Vec<String>, String>| {
        let Some(typed) = value.get_ref().as_str() else { return };
        let meant = respell(typed);
        if !matches!(meant.as_deref(), Ok([same]) if same == typed) {
            let (span, typed) = (value.span(), typed.to_owned());
            found.push(Respelling {
                place,
                span,
                typed,
                meant,
            });
        }
    };
    for (at, accept) in items(top.get("accept")).iter().enumerate() {
        for (nth, condition) in items(accept.get_ref().get("if")).iter().enumerate() {
            note(format!("accept[{at}].if[{nth}]"), condition, &|typed| {
                conditions(typed, &top)
            });
        }
    }
    for (name, timer) in top
        .get("timer")
        .and_then(|all| all.get_ref().as_table())
        .into_iter()
        .flatten()
    {
        if let Some(expression) = timer.get_ref().get("cron") {
            note(format!("timer.{}.cron", name.get_ref()), expression, &|typed| {
                Ok(vec![cron::standardize(typed)?])
            });
        }
    }
    found.sort_by_key(|respelling| respelling.span.start);
    found
}

fn items<'v, 't>(list: Option<&'v Spanned<DeValue<'t>>>) -> &'v [Spanned<DeValue<'t>>] {
    list.and_then(|list| list.get_ref().as_array())
        .map_or(&[], |items| items)
}

/// Refuses a bare word on the right that names a field, since it would be compared as text.
fn check_right_side(Condition { predicate, bare }: &Condition<'_>, top: &DeTable<'_>) -> Result<(), String> {
    let field = |name: &str| top.get("fields")?.get_ref().get(name);
    let Some(word) = bare.filter(|word| field(word.split(['.', '[']).next().unwrap_or(word)).is_some()) else {
        return Ok(());
    };
    let values = items(field(predicate.path.root().0).and_then(|left| left.get_ref().get("values")));
    match values.iter().any(|value| value.get_ref().as_str() == Some(word)) {
        true => Ok(()),
        false => Err(format!(
            "`{word}` is a field, but the right side is a value or a parameter; put the field on the left, or write the text as {}",
            predicate.value
        )),
    }
}

fn conditions(typed: &str, top: &DeTable<'_>) -> Result<Vec<String>, String> {
    let all = grammar::conditions(typed, &|_, _| false)?;
    all.iter().try_for_each(|condition| check_right_side(condition, top))?;
    if matches!((&all[..], predicate::stored(typed)), ([only], Ok(stored)) if only.predicate == stored) {
        return Ok(vec![typed.to_owned()]);
    }
    let spell = |Condition { predicate, bare }| match bare {
        Some(parameter) if parameter.starts_with('$') => format!("{} {} {parameter}", predicate.path, predicate.op),
        _ => predicate.to_string(),
    };
    Ok(all.into_iter().map(spell).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::schema::Schema;

    fn schema(conditions: &str, cron: &str) -> String {
        format!(
            "service = 'a' # as typed\nfields = {{ n.type = 'integer', s.type = 'string' }}\ntimer.c.cron = '{cron}'\n\
             [[accept]]\ncall = 'c'\nfrom = 'a'\nif = [{conditions}]\nset.n = 1"
        )
    }

    #[test]
    fn a_file_is_stored_in_the_spelling_that_replicas_read() {
        let typed = schema(
            r#""s != 'it''s $x' AND n >= $n and s exists", "s=a b""#,
            "0 9 1-7 * */7",
        );
        let stored = respell(typed).unwrap();
        let meant = schema(
            r#""s != \"it's $x\"", "n >= $n", "s exists", "s=a b""#,
            "0 9 1-7 * +*/7",
        );
        assert_eq!(Schema::parse(&stored).unwrap(), Schema::parse(&meant).unwrap());
        assert!(stored.contains("# as typed") && misread(&stored).is_empty());
        assert_eq!(respell(meant.clone()), Ok(meant));
    }

    #[test]
    fn a_field_on_the_right_is_not_taken_for_text() {
        for condition in ["'$user != s'", "'s = n'"] {
            let stored = schema(condition, "@daily");
            assert_eq!(misread(&stored).len(), 1);
            assert!(respell(stored).unwrap_err()[0].contains("put the field on the left"));
        }
        assert!(respell(schema(r#"'s != $user', 's = "n"'"#, "@daily")).is_ok());
    }

    #[test]
    fn a_stored_schema_keeps_its_meaning_and_is_reported() {
        let stored = schema("'s != closed and n > 0', 's = a or n > 0'", "*/90 * * * *");
        assert!(Schema::parse(&stored).is_ok());
        let [timer, joined, _] = &misread(&stored)[..] else {
            panic!()
        };
        assert!(timer.starts_with("timer.c.cron: ") && timer.contains("exceeds"));
        assert_eq!(
            joined,
            r#"accept[0].if[0] compares `s` with the one value "closed and n > 0""#
        );
        assert_eq!(respell(stored).unwrap_err().len(), 2);
    }
}
