//! Causes, and how they are shown.
use crate::environment::Environment;
use crate::render::table::Listing;
use crate::render::text::span;
use crate::render::visible::cell;

/// One reason, with the reasons for it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Cause {
    pub(super) code: String,
    pub(super) object: String,
    /// A sentence that begins with the object.
    pub(super) what: String,
    /// Unit: ms.
    pub(super) for_ms: Option<u64>,
    /// The rest of a sentence that begins with "ends when".
    pub(super) until: Option<String>,
    /// Who ordered it, when, and why.
    pub(super) by: Option<String>,
    pub(super) next: Option<String>,
    pub(super) causes: Vec<Cause>,
}

impl Cause {
    /// `rest` continues the object's name.
    pub(super) fn new(code: &str, object: impl ToString, rest: impl AsRef<str>) -> Self {
        let object = object.to_string();
        Self {
            code: code.to_owned(),
            what: format!("{object} {}", rest.as_ref()),
            object,
            ..Self::default()
        }
    }

    pub(super) fn lasting(self, for_ms: impl Into<Option<u64>>) -> Self {
        Self {
            for_ms: for_ms.into(),
            ..self
        }
    }

    pub(super) fn until(self, until: impl Into<String>) -> Self {
        Self {
            until: Some(until.into()),
            ..self
        }
    }

    pub(super) fn by(self, by: Option<String>) -> Self {
        Self { by, ..self }
    }

    pub(super) fn next(self, next: impl Into<Option<String>>) -> Self {
        Self {
            next: next.into(),
            ..self
        }
    }

    /// Workers that wait for tasks cause nothing.
    pub(super) fn because(self, mut causes: Vec<Cause>) -> Self {
        causes.retain(|cause| cause.code != isx_protocol::waits::WaitCode::Work.word());
        Self { causes, ..self }
    }
}

/// The answer about one object.
#[derive(Debug)]
pub(super) struct Chain {
    pub(super) object: String,
    /// What and where it is, in a sentence.
    pub(super) summary: String,
    pub(super) causes: Vec<Cause>,
    pub(super) depth: u8,
    /// Whether all nodes answered.
    pub(super) is_whole: bool,
}

/// Commands below a chain.
const NEXT_MAX: usize = 4;

impl Chain {
    /// Each cause with its level, from 1; its own causes follow it.
    pub(super) fn rows(&self) -> Vec<(u32, &Cause)> {
        let mut left: Vec<(u32, &Cause)> = self.causes.iter().rev().map(|cause| (1, cause)).collect();
        let mut rows = Vec::new();
        while let Some((level, cause)) = left.pop() {
            rows.push((level, cause));
            if level < u32::from(self.depth) {
                left.extend(cause.causes.iter().rev().map(|below| (level + 1, below)));
            }
        }
        rows
    }

    /// What to do, the deepest causes first.
    pub(super) fn next(&self) -> Vec<String> {
        let mut rows = self.rows();
        rows.sort_by_key(|(_, cause)| !cause.causes.is_empty());
        let mut all: Vec<String> = Vec::new();
        for next in rows
            .iter()
            .filter_map(|(_, cause)| cause.next.as_ref())
            .flat_map(|next| next.lines())
        {
            if !all.iter().any(|known| known == next) && all.len() < NEXT_MAX {
                all.push(next.to_owned());
            }
        }
        all
    }

    pub(super) fn text(&self) -> String {
        let mut text = format!("{}\n", cell(&self.summary));
        if self.causes.is_empty() {
            text += match self.is_whole {
                true => "  no cause is found\n",
                false => "  the nodes that answered know no cause; isxctl why shows what else is wrong\n",
            };
        }
        for (level, cause) in self.rows() {
            let indent = "  ".repeat(level as usize);
            let lasting = cause
                .for_ms
                .filter(|&ms| ms >= 1_000)
                .map(|ms| format!(" (so far {})", span(ms)));
            let lead = if level == 1 { "" } else { "because " };
            text += &format!(
                "{indent}{lead}{}: {}{}\n",
                cause.code,
                cell(&cause.what),
                lasting.unwrap_or_default()
            );
            text.extend(cause.by.iter().map(|by| format!("{indent}  by {}\n", cell(by))));
            // With causes of its own, it ends when they do.
            text.extend(
                cause
                    .until
                    .iter()
                    .filter(|_| cause.causes.is_empty())
                    .map(|until| format!("{indent}  ends when {until}\n")),
            );
            if level == u32::from(self.depth) && !cause.causes.is_empty() {
                text += &format!("{indent}  (a greater --depth shows its causes)\n");
            }
        }
        text
    }

    pub(super) fn listing<'a>(&'a self, env: &'a Environment) -> Listing<'a, (u32, &'a Cause)> {
        Listing::new("isx.why/1")
            .column("CODE", "code", |(_, cause): &(u32, &Cause)| cause.code.clone())
            .column("LEVEL", "level", |(level, _)| *level)
            .column("OBJECT", "object", |(_, cause)| cause.object.clone())
            .column("SINCE", "sinceMs", |(_, cause)| cause.for_ms.map(|ms| (span(ms), ms)))
            .column("WHAT", "what", |(_, cause)| cause.what.clone())
            .column("BY", "by", |(_, cause)| cause.by.clone())
            .column("ENDS WHEN", "endsWhen", |(_, cause)| cause.until.clone())
            .next_step(|(_, cause)| Some(env.here(cause.next.as_ref()?.lines().next()?)))
            .with(self.rows())
    }
}
