//! What went wrong, as the operator reads it.
use std::fmt::Write as _;

use serde_json::json;

use crate::exit::{
    CONFLICT, CONSENT, EXHAUSTED, INVALID, NOT_ALLOWED, NOT_FOUND, PARTLY, REFUSED, THROTTLED, TIME_LIMIT, UNEXPECTED,
    UNKNOWN, UNREACHABLE, USAGE, of,
};
use crate::render::shell::Typed;
use crate::render::shell::command;
use crate::render::text;
use isx_client::context::ContextError;
use isx_client::{ClientError, ConnectError};
use isx_protocol::error::{Code, Proof, WireError, without_claims};
use isx_protocol::id::RequestId;
use isx_protocol::op::OpBlocker;

/// Whether a command that ended in an error has changed something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Committed {
    /// Nothing.
    No,
    /// Something, if not all.
    Yes,
    /// The outcome is unknown.
    Unknown,
}

impl Committed {
    fn word(self) -> &'static str {
        match self {
            Committed::No => "no",
            Committed::Yes => "yes",
            Committed::Unknown => "unknown",
        }
    }
}

/// A write that a command had committed before it failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Done {
    /// `campaign/c-1`.
    pub object: String,
    /// The version that it made.
    pub version: u64,
    /// The request that it was.
    pub request: RequestId,
}

/// What went wrong, for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CtlError {
    /// Exit code.
    pub exit: u8,
    /// `ISX-1234`, where the cluster gave one.
    pub code: Option<Code>,
    /// What happened.
    pub message: String,
    /// Why, from the outside in.
    pub causes: Vec<String>,
    /// Not to be set by hand: the message may say the opposite.
    committed: Committed,
    /// "Nothing was changed" is true of all attempts under the request id that the command names, not only of what it has done itself.
    speaks_for_all: bool,
    /// Commands that help.
    pub next: Vec<String>,
    /// What a safety check found in the way.
    pub blockers: Vec<OpBlocker>,
    /// What was committed all the same.
    done: Vec<Done>,
}

impl CtlError {
    /// An error after which nothing was changed by what the command itself has done so far. What is not known here corrects it in the
    /// end, for every command alike: [`CtlError::after_what_was_done`], [`CtlError::after_what_is_open`] and
    /// [`CtlError::after_attempts`].
    pub fn new(exit: u8, message: impl Into<String>) -> Self {
        Self {
            exit,
            code: None,
            message: message.into(),
            causes: Vec::new(),
            committed: Committed::No,
            speaks_for_all: false,
            next: Vec::new(),
            blockers: Vec::new(),
            done: Vec::new(),
        }
    }

    /// With a command that helps.
    pub fn next(mut self, command: impl Into<String>) -> Self {
        self.next.push(command.into());
        self
    }

    /// With commands that go to the cluster that the command line named.
    pub(crate) fn at(mut self, typed: &Typed) -> Self {
        for text in self.causes.iter_mut().chain([&mut self.message]) {
            *text = typed.here(text);
        }
        self.next = self.next.iter().filter_map(|text| typed.advice(text)).collect();
        for blocker in &mut self.blockers {
            let lines = blocker.next.lines().filter_map(|text| typed.advice(text));
            blocker.next = lines.collect::<Vec<_>>().join("\n");
        }
        self
    }

    /// Whether something was changed.
    pub fn committed(&self) -> Committed {
        self.committed
    }

    /// With another word on whether something was changed. What the text says against it goes.
    pub fn with_committed(mut self, committed: Committed) -> Self {
        self.committed = committed;
        if committed != Committed::No {
            self.message = without_claims(self.message);
            self.causes = self.causes.into_iter().map(without_claims).collect();
        }
        self
    }

    /// The same at the end of a command that has changed something before: it can't say that nothing was.
    pub fn after_what_was_done(self) -> Self {
        if self.committed != Committed::No {
            return self;
        }
        let mut this = self.with_committed(Committed::Yes);
        this.message += "; what the command did before that stays";
        this
    }

    /// The same at the end of a command that has committed these writes.
    pub fn after(mut self, done: Vec<Done>) -> Self {
        if !done.is_empty() {
            self = self.after_what_was_done();
        }
        self.done = done;
        self
    }

    /// The same at the end of a command of whose requests one may have changed something.
    pub fn after_what_is_open(self) -> Self {
        match self.committed {
            Committed::No => self.with_committed(Committed::Unknown),
            Committed::Yes | Committed::Unknown => self,
        }
    }

    /// An error that tells of all attempts under the request id that the command names.
    pub fn for_all_attempts(mut self) -> Self {
        self.speaks_for_all = true;
        self
    }

    /// The same at the end of a command that names the id of an earlier attempt: what became of that one, it can't know from what it
    /// has done itself.
    pub fn after_attempts(self, id: RequestId) -> Self {
        if self.committed != Committed::No || self.speaks_for_all {
            return self;
        }
        let this = self.with_committed(Committed::Unknown);
        match this.next.iter().any(|next| next.contains("isxctl request show")) {
            true => this,
            false => this.next(command!(
                "isxctl request show {}   tells what became of earlier attempts",
                id
            )),
        }
    }

    /// From any error with its chain of causes.
    pub fn from_error(exit: u8, error: &dyn std::error::Error) -> Self {
        let mut this = Self::new(exit, error.to_string());
        let mut source = error.source();
        while let Some(cause) = source {
            this.causes.push(cause.to_string());
            source = cause.source();
        }
        this
    }

    /// As a person reads it.
    pub fn text(&self) -> String {
        let word = match self.exit {
            UNKNOWN => "unknown",
            REFUSED | CONFLICT | NOT_ALLOWED | INVALID | EXHAUSTED => "refused",
            NOT_FOUND => "not found",
            UNREACHABLE => "unreachable",
            TIME_LIMIT => "time limit",
            _ => "error",
        };
        let word = if self.code == Some(Code::StalePlan) {
            "stale"
        } else {
            word
        };
        let mut text = format!("{word}: {}", self.message);
        if let Some(code) = self.code {
            let _ = write!(text, "   {code}");
        }
        for cause in &self.causes {
            let _ = write!(text, "\n  cause  {cause}");
        }
        for Done {
            object,
            version,
            request,
        } in &self.done
        {
            let _ = write!(text, "\n  done   {object}   v{version} committed   request {request}");
        }
        let width = self
            .blockers
            .iter()
            .map(|blocker| blocker.code.len())
            .max()
            .unwrap_or(0);
        for blocker in &self.blockers {
            let _ = write!(text, "\n  {:width$}  {}", blocker.code, blocker.text);
        }
        if self.committed == Committed::No && !self.message.contains("nothing was") {
            text += "\nnothing was changed.";
        }
        for next in &self.next {
            let _ = write!(text, "\ntry    {next}");
        }
        text
    }

    /// The cluster's code, or a word for what this program found by itself.
    fn code_word(&self) -> String {
        let word = match (self.code, self.exit) {
            (Some(code), _) => return code.to_string(),
            (None, USAGE) => "USAGE",
            (None, NOT_FOUND) => "NOT_FOUND",
            (None, CONFLICT) => "CONFLICT",
            (None, REFUSED) => "REFUSED",
            (None, NOT_ALLOWED) => "NOT_ALLOWED",
            (None, UNREACHABLE) => "UNREACHABLE",
            (None, TIME_LIMIT) => "TIME_LIMIT",
            (None, UNKNOWN) => "OUTCOME_UNKNOWN",
            (None, PARTLY) => "PARTLY_DONE",
            (None, CONSENT) => "NEEDS_CONSENT",
            (None, THROTTLED) => "THROTTLED",
            (None, EXHAUSTED) => "EXHAUSTED",
            (None, INVALID) => "INVALID",
            (None, _) => "UNEXPECTED",
        };
        word.to_owned()
    }

    /// As a program reads it.
    pub fn json(&self) -> serde_json::Value {
        let mut value = Typed::default().json_here(json!({
            "schema": "isx.error/1", "code": self.code_word(), "exit": self.exit,
            "message": self.message, "causes": self.causes, "committed": self.committed.word(), "next": self.next,
            "blockers": self.blockers.iter().map(blocker_json).collect::<Vec<_>>(),
        }));
        if !self.done.is_empty() {
            let one = |done: &Done| json!({"object": done.object, "version": done.version, "requestId": done.request.to_string()});
            value["done"] = self.done.iter().map(one).collect();
        }
        value
    }
}

/// What stands in the way, for programs.
pub(crate) fn blocker_json(blocker: &OpBlocker) -> serde_json::Value {
    json!({"code": blocker.code, "object": blocker.object, "text": blocker.text, "next": blocker.next,
           "since": blocker.since_ms.map(text::timestamp)})
}

/// `, 12s ago`.
fn ago(at_ms: Option<u64>) -> String {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now_ms = now.map_or(0, |now| now.as_millis() as u64);
    at_ms.map_or_else(String::new, |at_ms| {
        format!(", {} ago", text::span(now_ms.saturating_sub(at_ms)))
    })
}

/// What an error says whose request changed nothing, by none of its attempts.
const NOTHING_CHANGED: &str = "nothing was changed";

/// The answer to a request of which nothing else is known than this.
impl From<WireError> for CtlError {
    fn from(error: WireError) -> Self {
        let exit = of(error.code);
        let explain = command!("isxctl explain {}", error.code);
        let mut next: Vec<String> = error
            .blockers
            .iter()
            .flat_map(|b| b.next.lines().map(str::to_owned))
            .collect();
        next.dedup();
        next.push(explain);
        let is_known = error.code.proof() != Proof::None;
        let message = match is_known && !error.text.contains(NOTHING_CHANGED) {
            true => format!("{}; {NOTHING_CHANGED}", error.text),
            false => error.text,
        };
        let mut this = Self {
            code: Some(error.code),
            committed: if is_known { Committed::No } else { Committed::Unknown },
            blockers: error.blockers,
            next,
            ..Self::new(exit, message)
        };
        if error.code == Code::StalePlan {
            // What has changed is why, and blocks nothing.
            let told = |change: OpBlocker| format!("{}: {}{}", change.code, change.text, ago(change.since_ms));
            this.causes = std::mem::take(&mut this.blockers).into_iter().map(told).collect();
        }
        this
    }
}

impl From<ClientError> for CtlError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused(wire) => wire.into(),
            ClientError::Unknown { id, service, key, last } => {
                let message = format!("the outcome of the write to {service}/{key} is not known: {last}");
                let this = Self::new(UNKNOWN, message).with_committed(Committed::Unknown);
                let this = this.next(command!("isxctl request show {} --of {}/{}", id, service, key));
                if last.contains(&Code::RequestIdReused.to_string()) {
                    return this.next("use a new request id for a different write");
                }
                this.next(format!(
                    "the same with --request-id {id}   has one effect, however often"
                ))
            }
            ClientError::Undecided { .. } => Self::new(UNKNOWN, error.to_string())
                .with_committed(Committed::Unknown)
                .next("isxctl status        shows what the cluster has now")
                .next("isxctl op list --all  shows what was begun"),
            ClientError::Unreachable { tried } => unreachable_nodes(&tried),
            ClientError::TimedOut { code, .. } => {
                let exit = code.map_or(TIME_LIMIT, crate::exit::after_retries);
                // The code is printed after the message.
                let message = code
                    .iter()
                    .fold(error.to_string(), |text, code| text.replace(&format!(" ({code})"), ""));
                let frozen = message
                    .split_once("has frozen ")
                    .and_then(|(_, rest)| rest.split(' ').next());
                let next = match frozen.filter(|_| code == Some(Code::ShardHeld)) {
                    Some(shard) => command!("isxctl shard thaw {}", shard),
                    None => "isxctl status".to_owned(),
                };
                Self {
                    code,
                    ..Self::new(exit, message)
                }
                .next(next)
            }
            ClientError::NoSuchNode(_) => Self::new(NOT_FOUND, error.to_string()).next("isxctl node list"),
            ClientError::Encode(_) | ClientError::Continuation(_) | ClientError::WatchToken(_) => {
                Self::new(USAGE, error.to_string())
            }
            other => Self::from_error(UNEXPECTED, &other),
        }
    }
}

impl From<ConnectError> for CtlError {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::Unreachable { tried } => unreachable_nodes(&tried),
            ConnectError::Certificate { .. } => {
                Self::from_error(NOT_ALLOWED, &error).next("isxctl context show   shows which certificates are used")
            }
            ConnectError::Refused { error: wire, .. } => wire.into(),
            ConnectError::Context(error) => error.into(),
            ConnectError::NoEndpoint => Self::from_error(USAGE, &error)
                .next("isxctl dev up          starts a cluster on this machine")
                .next("isxctl context list    shows the clusters that are known"),
            other => Self::from_error(USAGE, &other),
        }
    }
}

impl From<ContextError> for CtlError {
    fn from(error: ContextError) -> Self {
        let exit = match &error {
            ContextError::Missing { .. } => NOT_FOUND,
            ContextError::Format { .. } => INVALID,
            ContextError::NoCurrent { .. } | ContextError::NoPlace => USAGE,
            _ => UNEXPECTED,
        };
        let this = Self::from_error(exit, &error);
        // No command can use a file that can't be read.
        match error {
            ContextError::Missing { .. } => this.next("isxctl context list    shows the clusters that are known"),
            ContextError::NoCurrent { .. } => this
                .next("isxctl dev up          starts a cluster on this machine")
                .next("isxctl context list    shows the clusters that are known"),
            _ => this,
        }
    }
}

fn unreachable_nodes(tried: &[(String, String)]) -> CtlError {
    let mut error = CtlError::new(UNREACHABLE, "no node answered");
    error.causes = tried.iter().map(|(who, why)| format!("{who}: {why}")).collect();
    error.next("isxctl dev status      if it is the local cluster")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::OK;
    use isx_protocol::error::Class;

    #[test]
    fn every_code_has_an_exit_code_and_an_explanation() {
        for &code in Code::ALL {
            let error = CtlError::from(WireError::new(code, "what happened"));
            assert_ne!(error.exit, OK, "{code}");
            assert_eq!(error.exit == UNKNOWN, code.class() == Class::Unknown, "{code}");
            let is_known = code.proof() != Proof::None;
            assert_eq!(error.committed == Committed::No, is_known, "{code}");
            assert_eq!(
                error.text().contains(NOTHING_CHANGED),
                is_known,
                "{code}: {}",
                error.text()
            );
            assert!(code.explain().len() > 30 && code.title().len() > 8, "{code}");
        }
    }

    #[test]
    fn an_error_that_can_not_know_does_not_say_that_nothing_was_changed() {
        for &code in Code::ALL {
            let error = || CtlError::from(WireError::new(code, "what happened"));
            let corrected = [
                error().with_committed(Committed::Yes),
                error().with_committed(Committed::Unknown),
                error().after_what_was_done(),
                error().after_what_is_open(),
                error().after_attempts(RequestId(1)),
            ];
            for error in corrected {
                assert!(!error.text().contains(NOTHING_CHANGED), "{}", error.text());
                assert_ne!(error.committed, Committed::No, "{code}");
            }
        }
    }

    #[test]
    fn an_error_says_what_why_whether_and_what_next() {
        let error = ClientError::Unreachable {
            tried: vec![("127.0.0.1:1".into(), "timed out".into())],
        };
        let error = CtlError::from(error);
        assert_eq!(error.exit, UNREACHABLE);
        assert_eq!(
            error.text(),
            "unreachable: no node answered\n  cause  127.0.0.1:1: timed out\nnothing was changed.\n\
             try    isxctl dev status      if it is the local cluster"
        );
        let unknown = ClientError::Unknown {
            id: RequestId(1),
            service: "campaign".into(),
            key: "c-1".into(),
            last: "timed out".into(),
        };
        let unknown = CtlError::from(unknown);
        assert_eq!((unknown.exit, unknown.committed), (UNKNOWN, Committed::Unknown));
        assert!(unknown.text().contains("isxctl request show r-"), "{}", unknown.text());
        assert!(!unknown.text().contains("nothing was changed"));
    }
}
