//! A schema's `[handler.NAME]` and `[timer.NAME]` tables.
use super::validate::{check_value, tell};
use super::{Document, FieldType, Schema};
use crate::timer::{Schedule, Timer};
use crate::units::parse_instant;

/// A function of the application that takes messages for an entity.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Handler {
    /// The action of its messages.
    pub name: String,
    /// An object type. `None` allows any object.
    pub params: Option<FieldType>,
    /// An object type. `None` allows any value.
    pub reply: Option<FieldType>,
    /// The services that may send to it. `None` allows all.
    pub from: Option<Vec<String>>,
    /// Whether clients may call it.
    pub clients: bool,
    /// Whether it also runs for an entity that does not exist.
    pub create: bool,
    /// The longest lease, in milliseconds.
    pub timeout_ms: u64,
    /// A message is parked after this many failed attempts.
    pub attempts: u32,
    /// The wait after the first failure, in milliseconds. It doubles up to `max_backoff_ms`.
    pub backoff_ms: u64,
    /// The longest wait between two attempts, in milliseconds.
    pub max_backoff_ms: u64,
    /// Whether later messages pass a parked one.
    pub pass_parked: bool,
    /// Whether a message is refused after its last attempt, and not parked.
    pub refuses_after_attempts: bool,
    /// Whether it only replies and sends messages. It never sees or stores a document.
    pub is_stateless: bool,
    /// Makes it a callback, which takes nothing but these events.
    pub trigger: Option<Trigger>,
}

/// The event that a callback takes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Trigger {
    /// The reply to a message that this entity sent to this service, with this action.
    Reply(String, String),
    /// The refusal of such a message.
    Refusal(String, String),
    /// A holder's decision on one of this entity's reservations.
    Reservation,
}

/// A timer that the schema gives to each entity.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TimerRule {
    /// With a `field`, its time is a placeholder.
    pub timer: Timer,
    /// The timestamp field at which it fires.
    pub field: Option<String>,
}

impl Handler {
    /// A handler with the default settings.
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            params: None,
            reply: None,
            from: None,
            clients: true,
            create: false,
            timeout_ms: 30_000,
            attempts: 20,
            backoff_ms: 100,
            max_backoff_ms: 60_000,
            pass_parked: false,
            refuses_after_attempts: false,
            is_stateless: false,
            trigger: None,
        }
    }

    /// Whether entities of `service` may send to it.
    pub fn takes_from(&self, service: &str) -> bool {
        self.trigger.is_none()
            && self
                .from
                .as_ref()
                .is_none_or(|from| from.iter().any(|name| name == service))
    }

    /// Whether it is valid only while `service` has a schema.
    fn depends_on(&self, service: &str) -> bool {
        self.from.iter().flatten().any(|name| name == service)
            || self.callback_target().is_some_and(|(_, name, _)| name == service)
    }

    /// A callback's setting, and the service and action that it names, if a schema must declare that action.
    pub(super) fn callback_target(&self) -> Option<(&'static str, &str, &str)> {
        match self.trigger.as_ref()? {
            Trigger::Reply(service, action) => Some(("on_reply", service, action)),
            Trigger::Refusal(_, action) if ["put", "merge", "delete"].contains(&action.as_str()) => None,
            Trigger::Refusal(service, action) => Some(("on_refusal", service, action)),
            Trigger::Reservation => None,
        }
    }

    /// Checks a message's data against `params`.
    pub fn check_data(&self, data: &[u8]) -> Result<(), String> {
        check("data", self.params.as_ref(), data)
    }

    /// Checks a reply against `reply`.
    pub fn check_reply(&self, reply: Option<&[u8]>) -> Result<(), String> {
        check("reply", self.reply.as_ref(), reply.unwrap_or(b"{}"))
    }

    /// The wait after so many failed attempts, in milliseconds.
    pub fn backoff_after(&self, failures: u32) -> u64 {
        (self.backoff_ms << failures.saturating_sub(1).min(30)).min(self.max_backoff_ms)
    }
}

fn check(path: &str, kind: Option<&FieldType>, json: &[u8]) -> Result<(), String> {
    let Some(kind) = kind else { return Ok(()) };
    let found = check_value(path, kind, String::from_utf8_lossy(json).trim_ascii());
    if found.is_empty() { Ok(()) } else { Err(tell(&found)) }
}

impl TimerRule {
    /// The timer of an entity with this document. A time before 1970 is overdue.
    pub fn timer_for(&self, document: &Document<'_>) -> Option<Timer> {
        let mut timer = self.timer.clone();
        if let Some(field) = &self.field {
            timer.schedule = Schedule::At(parse_instant(&document.text(field)?).unwrap_or(0));
        }
        Some(timer)
    }
}

impl Schema {
    /// Its handlers, by name.
    pub fn handlers(&self) -> impl Iterator<Item = &Handler> {
        self.handlers.iter()
    }

    /// The handler of this name.
    pub fn handler(&self, name: &str) -> Option<&Handler> {
        self.handlers().find(|handler| handler.name == name)
    }

    /// The callback for an event.
    pub fn callback(&self, trigger: &Trigger) -> Option<&Handler> {
        self.handlers()
            .find(|handler| handler.trigger.as_ref() == Some(trigger))
    }

    /// Whether a callback takes the reply to this message, or its refusal.
    pub fn awaits_answer(&self, to: &str, call: &str) -> bool {
        self.handlers().any(|handler| {
            matches!(&handler.trigger, Some(Trigger::Reply(service, action) | Trigger::Refusal(service, action)) if service == to && action == call)
        })
    }

    /// Its timers, by name.
    pub fn timers(&self) -> impl Iterator<Item = &TimerRule> {
        self.timers.iter()
    }

    /// Its `[[accept]]` and `[[compensation]]` tables.
    pub fn declarative_accepts(&self) -> impl Iterator<Item = &super::Accept> {
        self.accepts.iter()
    }

    /// Whether `drop_refused` covers a message with this action to an entity of `service`.
    pub fn drops_refused(&self, service: &str, action: &str) -> bool {
        self.drop_refused.iter().any(|pattern| {
            let (to, name) = pattern.split_once('.').unwrap_or((service, "*"));
            to == service && (name == action || name == "*")
        })
    }

    /// Whether clients may change entities without a handler.
    pub fn allows_direct_writes(&self) -> bool {
        self.direct_writes
    }

    /// The first handler or compensation that is valid only while `service` has a schema.
    pub fn table_that_needs(&self, service: &str) -> Option<String> {
        let handler = self.handlers().find(|handler| handler.depends_on(service));
        let mut compensations = self.accepts.iter().filter(|accept| accept.compensated().is_some());
        let is_compensated = compensations.any(|accept| accept.from.as_deref() == Some(service));
        handler
            .map(|handler| format!("handler.{}", handler.name))
            .or(is_compensated.then(|| "compensation".to_owned()))
    }

    /// Checks that the entity would take the timer's message.
    pub fn check_timer(&self, timer: &Timer) -> Result<(), String> {
        let (service, action) = (&self.service, &timer.action);
        match self.handler(action) {
            Some(handler) if handler.trigger.is_none() => return handler.check_data(&timer.data),
            Some(_) => return Err(format!("`{action}` is a callback, which takes no timers")),
            None => {}
        }
        let kind = super::accept::kind_of(&timer.body());
        let mut own = self
            .accepts
            .iter()
            .filter(|accept| accept.from.as_ref() == Some(service));
        match own.any(|accept| Some(&accept.what) == kind.as_ref()) {
            true => Ok(()),
            false => Err(format!(
                "`{action}` is neither a handler of {service} nor an [[accept]] with `from = \"{service}\"`"
            )),
        }
    }

    /// Reports handlers and timers that could never work.
    pub(super) fn check_handlers(&self, say: &mut impl FnMut(String, String)) {
        for handler in self.handlers() {
            let (name, place) = (&handler.name, format!("handler.{}", handler.name));
            if let Err(error) = crate::timer::check_name(name) {
                say(place.clone(), error.text);
            }
            let is_accepted = self.accepts.iter().any(|accept| accept.call_name() == Some(name));
            if is_accepted || ["put", "merge", "delete"].contains(&name.as_str()) {
                say(
                    place.clone(),
                    "a declarative message has this name; choose another".to_owned(),
                );
            }
            for (key, kind) in [("params", &handler.params), ("reply", &handler.reply)] {
                kind.iter()
                    .for_each(|kind| super::coherent::check_bounds(&format!("{place}.{key}"), kind, say));
            }
            let first = handler.trigger.as_ref().and_then(|trigger| self.callback(trigger));
            if let Some(first) = first.filter(|first| first.name != *name) {
                say(place, format!("`{}` already takes this event", first.name));
            }
        }
        if let Some(kind) = self.workflow().and_then(|workflow| workflow.input.as_ref()) {
            super::coherent::check_bounds("workflow.input", kind, say);
        }
        for (name, kind) in self.workflow().iter().flat_map(|workflow| &workflow.signal_types) {
            super::coherent::check_bounds(&format!("workflow.signals.{name}"), kind, say);
        }
        for TimerRule { timer, field } in self.timers() {
            let place = format!("timer.{}", timer.name);
            if let Err(why) = timer
                .check()
                .map_err(|error| error.text)
                .and_then(|()| self.check_timer(timer))
            {
                say(place.clone(), why);
            }
            if let Some(name) = field
                && self.field(name).is_none_or(|field| field.kind != FieldType::Timestamp)
            {
                say(format!("{place}.at"), format!("`{name}` is not a timestamp field"));
            }
        }
        let most = crate::timer::TIMERS_MAX;
        if self.timers().count() > most {
            say("timer".to_owned(), format!("at most {most} timers are allowed"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_or_timer_that_cannot_work_is_refused_with_its_place() {
        for (table, problem) in [
            ("handler.put = {}", "handler.put: a declarative message"),
            ("handler.'a.b' = {}", "is not a name"),
            ("handler.h.timeout = '0s'", "handler.h.timeout"),
            ("handler.h.attempts = 0", "handler.h.attempts"),
            ("handler.h.parked = 'drop'", "handler.h.parked"),
            ("handler.h.on_reply = 'pay'", "SERVICE.HANDLER"),
            ("handler.h = { on_reply = 'a.h', on_reservation = true }", "only one of"),
            ("handler.h = { on_reservation = true, from = [] }", "handler.h.from"),
            (
                "handler.g.on_reservation = true\nhandler.h.on_reservation = true",
                "already takes",
            ),
            (
                "handler.h.params.x = { type = 'integer', min = 2, max = 1 }",
                "handler.h.params.fields.x",
            ),
            ("handler.h = { stateless = true, create = false }", "handler.h.create"),
            ("drop_refused = ['pay']", "drop_refused: `pay` is not"),
            ("direct_writes = false", "needs a handler"),
            ("timer.t = { cron = '@daily' }", "neither a handler"),
            ("handler.t = {}\ntimer.t = { at = 'n' }", "timer.t.at"),
            (
                "handler.t.on_reservation = true\ntimer.t = { cron = '@daily' }",
                "is a callback",
            ),
            ("handler.t = {}\ntimer.t = {}", "either `at` or `cron`"),
            (
                "handler.t.params = {}\ntimer.t = { cron = '@daily', params.x = 1 }",
                "data.x",
            ),
            ("accept = [{ call = 'c', reset = ['n'] }]", "no pool `n`"),
        ] {
            let text = format!("service = 'a'\nfields.n.type = 'integer'\n{table}");
            let error = Schema::parse(&text).unwrap_err().to_string();
            assert!(error.contains(problem), "{table}: {error}");
        }
    }

    #[test]
    fn a_callback_names_a_message_that_can_be_answered() {
        let receiver = "service = 'b'\nhandler.pay = {}\nhandler.own.from = []\naccept = [{ call = 'note' }]";
        for (setting, is_valid) in [
            ("on_reply = 'b.pay'", true),
            ("on_refusal = 'b.note'", true),
            ("on_refusal = 'plain.put'", true),
            ("on_reply = 'b.pai'", false),
            ("on_reply = 'c.pay'", false),
            ("on_reply = 'b.own'", false),
            ("on_reply = 'b.note'", false),
            ("on_refusal = 'b.pai'", false),
        ] {
            let texts = [receiver, &format!("service = 'a'\nhandler.h.{setting}")];
            let schemas = texts.map(|text| Schema::parse(text).unwrap());
            let schemas = schemas.map(|schema| (schema.service.clone(), schema.into()));
            let checked = crate::schema::check::check_all(&schemas.into());
            assert_eq!(checked.is_ok(), is_valid, "{setting}: {checked:?}");
        }
    }
}
