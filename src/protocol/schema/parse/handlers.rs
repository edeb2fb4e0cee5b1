//! Reads `[handler.NAME]`, `[timer.NAME]`, `[workflow]`, `direct_writes` and `drop_refused`.
use super::{Reader, read_field, read_type};
use crate::inbox::HandlerName;
use crate::schema::handler::{Handler, TimerRule, Trigger};
use crate::schema::source::Value;
use crate::schema::workflow::{Workflow, is_own_field};
use crate::schema::{Field, FieldType};
use crate::timer::{Schedule, Timer, check_name};
use crate::units::{ENTITY_TTL, SpanRange, millis};

const TIMEOUT: SpanRange = SpanRange::new(100, 24 * 3_600_000);
const BACKOFF: SpanRange = SpanRange::new(1, 24 * 3_600_000);
const KEEP_MS: u64 = 7 * 24 * 3_600_000;

/// The handlers, and whether clients may write without one.
pub(super) fn read(top: &mut Reader, is_workflow: bool) -> (Vec<Handler>, bool) {
    if is_workflow {
        return (vec![Workflow::handler()], false);
    }
    let direct_writes = flag_or_true(top, "direct_writes");
    let handlers = top.named("handler", |name, inner| read_handler(&name, inner));
    if handlers.is_empty() && !direct_writes {
        top.problem("direct_writes", "a service without direct writes needs a handler");
    }
    (handlers, direct_writes)
}

/// Reads `[workflow]`, and refuses the tables that cannot stand beside it.
pub(super) fn read_workflow(top: &mut Reader) -> Option<Workflow> {
    let workflow = top.one("workflow", |inner| {
        let is_typed = matches!(inner.table.get("signals"), Some(Value::Table(_)));
        let (signals, mut signal_types) = match is_typed {
            true => {
                let typed = inner.named("signals", |name, signal| (name, read_type(signal, 1)));
                (Some(typed.iter().map(|(name, _)| name.clone()).collect()), typed)
            }
            false => (inner.texts("signals"), Vec::new()),
        };
        signal_types.retain(|(_, kind)| *kind != FieldType::Json);
        for error in signals.iter().flatten().filter_map(|name| check_name(name).err()) {
            inner.problem("signals", error.text);
        }
        Workflow {
            keep_ms: span(inner, "keep", ENTITY_TTL).unwrap_or(KEEP_MS),
            input: inner.one("input", |input| read_type(input, 1)),
            signals,
            signal_types,
            early_signals: inner.flag("early_signals"),
        }
    })?;
    let is_foreign = |key: &&String| !["drop_refused", "fields", "index"].contains(&key.as_str());
    for key in Vec::from_iter(top.table.keys().filter(is_foreign).cloned()) {
        top.table.remove(&key);
        top.problem(
            &key,
            "a workflow's schema has only `service`, `workflow`, `fields`, `index` and `drop_refused`",
        );
    }
    Some(workflow)
}

/// The cluster's own fields of a run, and those that the run can publish.
pub(super) fn read_run_fields(top: &mut Reader) -> Vec<Field> {
    let mut fields = Workflow::fields();
    for field in top.named("fields", |name, inner| read_field(name, inner, 0)) {
        let place = format!("fields.{}", field.name);
        if is_own_field(&field.name) {
            top.problem(&place, "the cluster sets this field of a run; choose another name");
        } else if field.required || field.default.is_some() {
            top.problem(
                &place,
                "a run starts without its fields, so none is required or has a default",
            );
        } else {
            fields.push(field);
        }
    }
    fields
}

pub(super) fn read_drop_refused(top: &mut Reader) -> Vec<String> {
    let patterns = top.texts("drop_refused").unwrap_or_default();
    for pattern in patterns.iter().filter(|pattern| *pattern != "*") {
        let example = pattern.strip_suffix(".*").map(|service| format!("{service}.any"));
        if example.as_ref().unwrap_or(pattern).parse::<HandlerName>().is_err() {
            top.problem(
                "drop_refused",
                format!("`{pattern:.140}` is not SERVICE.ACTION, SERVICE.* or *"),
            );
        }
    }
    patterns
}

fn read_handler(name: &str, inner: &mut Reader) -> Handler {
    let mut handler = Handler::new(name);
    let mut triggers = [
        target(inner, "on_reply").map(|to| Trigger::Reply(to.service, to.handler)),
        target(inner, "on_refusal").map(|to| Trigger::Refusal(to.service, to.handler)),
        inner.flag("on_reservation").then_some(Trigger::Reservation),
    ]
    .into_iter()
    .flatten();
    handler.trigger = triggers.next();
    if triggers.next().is_some() {
        inner.problem(
            "on_reply",
            "give only one of `on_reply`, `on_refusal` and `on_reservation`",
        );
    }
    if handler.trigger.is_some() {
        for key in ["params", "reply", "from", "clients"] {
            if inner.table.remove(key).is_some() {
                inner.problem(key, "a callback cannot have this setting");
            }
        }
    }
    (handler.params, handler.reply) = (object(inner, "params"), object(inner, "reply"));
    handler.from = inner.texts("from");
    handler.clients = flag_or_true(inner, "clients") && handler.trigger.is_none();
    handler.is_stateless = inner.flag("stateless");
    if handler.is_stateless && inner.table.contains_key("create") {
        inner.problem("create", "a stateless handler runs for any key, and creates nothing");
    }
    handler.create = inner.flag("create") || handler.is_stateless;
    handler.timeout_ms = span(inner, "timeout", TIMEOUT).unwrap_or(handler.timeout_ms);
    handler.backoff_ms = span(inner, "backoff", BACKOFF).unwrap_or(handler.backoff_ms);
    handler.max_backoff_ms =
        span(inner, "max_backoff", BACKOFF).unwrap_or(handler.max_backoff_ms.max(handler.backoff_ms));
    match inner.count("attempts").map(u32::try_from) {
        Some(Ok(attempts @ 1..)) => handler.attempts = attempts,
        Some(_) => inner.problem("attempts", format!("1 to {} are allowed", u32::MAX)),
        None => {}
    }
    match inner.text("parked").as_deref() {
        Some("pass") => handler.pass_parked = true,
        Some("refuse") => handler.refuses_after_attempts = true,
        Some("block") | None => {}
        Some(other) => inner.problem("parked", format!("`{other}` is not block, pass or refuse")),
    }
    handler
}

pub(super) fn read_timer(name: String, inner: &mut Reader) -> TimerRule {
    let (field, cron) = (inner.text("at"), inner.text("cron"));
    if field.is_some() == cron.is_some() {
        inner.problem("at", "give either `at` or `cron`");
    }
    let schedule = cron.map_or(Schedule::At(0), |expression| Schedule::Cron {
        expression,
        zone: inner.text("zone").unwrap_or_else(|| "UTC".to_owned()),
        missed: parsed(inner, "missed", str::parse).unwrap_or_default(),
    });
    let action = inner.text("call").unwrap_or_else(|| name.clone());
    let data = Value::Table(inner.table("params").unwrap_or_default()).to_string();
    TimerRule {
        timer: Timer::new(&name, schedule).sending(&action, data),
        field,
    }
}

fn flag_or_true(inner: &mut Reader, key: &str) -> bool {
    !inner.table.contains_key(key) || inner.flag(key)
}

fn object(inner: &mut Reader, key: &str) -> Option<FieldType> {
    let is_given = inner.table.contains_key(key);
    is_given.then(|| FieldType::Object(inner.named(key, |name, member| read_field(name, member, 1))))
}

fn target(inner: &mut Reader, key: &str) -> Option<HandlerName> {
    parsed(inner, key, str::parse)
}

pub(super) fn span(inner: &mut Reader, key: &str, range: SpanRange) -> Option<u64> {
    parsed(inner, key, |text| range.parse(text).map(millis))
}

fn parsed<T>(inner: &mut Reader, key: &str, parse: impl FnOnce(&str) -> Result<T, String>) -> Option<T> {
    parse(&inner.text(key)?).map_err(|why| inner.problem(key, why)).ok()
}
