//! Where text leaves for standard output, standard error and progress bars. Nothing else writes there, which a test checks: so whatever
//! a terminal would obey is spelt out here, wherever the text comes from.
pub(crate) mod keys;
pub(crate) mod pager;
pub(crate) mod waiting;

use std::borrow::Cow;
use std::io::{self, BufWriter, IsTerminal as _, Write as _};
use std::sync::OnceLock;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use crate::render::visible;

/// What the operator wants beside plain text.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Look {
    /// Verdicts have colours.
    pub(crate) is_coloured: bool,
    /// No spinners and no bars.
    pub(crate) is_still: bool,
}

static LOOK: OnceLock<Look> = OnceLock::new();

/// Holds for the rest of the process.
pub(crate) fn set_look(look: Look) {
    _ = LOOK.set(look);
}

fn look() -> Look {
    LOOK.get().copied().unwrap_or_default()
}

/// Whether the environment asks for text without colours and movement.
pub(crate) fn is_plain() -> bool {
    std::env::var_os("NO_COLOR").is_some() || std::env::var("TERM").is_ok_and(|term| term == "dumb")
}

/// Verdicts in red, yellow and green. The words say the same without them.
fn coloured(text: &str) -> String {
    let paint = |part: &str| {
        let word = part.trim_end_matches([' ', '\n']);
        let colour = match word {
            "CRITICAL" => 31,
            "WARN" | "FIX" => 33,
            "OK" => 32,
            _ => return part.to_owned(),
        };
        format!("\x1b[{colour}m{word}\x1b[0m{}", &part[word.len()..])
    };
    text.split_inclusive([' ', '\n']).map(paint).collect()
}

/// Writes to standard error. A failure is ignored: the exit code still says how the command ended.
pub(crate) fn tell(text: &str) {
    waiting::over();
    let _ = io::stderr().write_all(visible::lines(text).as_bytes());
}

/// What text for standard output is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Text {
    /// For people, wherever they read it.
    Words,
    /// Text for programs. A pipe may end at a terminal: what one would obey is spelt all the same.
    Data,
    /// JSON, or a script: it stays byte for byte, unless a terminal shows it.
    Bytes,
}

/// The text as it leaves.
fn leaving(text: &str, is: Text, is_terminal: bool) -> Cow<'_, str> {
    match is {
        Text::Bytes if !is_terminal => Cow::Borrowed(text),
        Text::Data if !is_terminal => visible::data(text),
        _ => visible::lines(text),
    }
}

/// Writes to standard output; a closed pipe is not an error. Says whether the output is still open.
pub(crate) fn print(text: &str, is: Text) -> io::Result<bool> {
    write(&leaving(text, is, io::stdout().is_terminal()))
}

/// The same in the place of what a terminal showed before.
pub(crate) fn print_in_place(text: &str, is: Text) -> io::Result<bool> {
    write(&in_place(&leaving(text, is, true)))
}

/// Help, or what is wrong with a command line, in colours.
pub(crate) fn print_usage(error: &clap::Error) {
    let _ = error.print();
}

/// The same through a pager, where it is longer than the terminal.
pub(crate) fn print_list(text: &str, is: Text) -> io::Result<bool> {
    waiting::over();
    match io::stdout().is_terminal() && pager::show(&leaving(text, is, true)) {
        true => Ok(true),
        false => print(text, is),
    }
}

fn write(text: &str) -> io::Result<bool> {
    waiting::over();
    let painted = look().is_coloured.then(|| coloured(text));
    let text = painted.as_deref().unwrap_or(text);
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        other => other.map(|()| true),
    }
}

/// The text with the terminal's controls to write it over what was there: home, each line to its end, the rest below. On
/// a terminal that knows no controls it follows below.
pub fn in_place(text: &str) -> String {
    if std::env::var("TERM").is_ok_and(|term| term == "dumb") {
        return format!("\n{text}");
    }
    format!("\x1b[H{}\x1b[J", text.replace('\n', "\x1b[K\n"))
}

/// Standard output for much data in small pieces, each of them whole lines.
pub(crate) struct Lines {
    out: BufWriter<io::Stdout>,
    is_terminal: bool,
}

impl Lines {
    pub(crate) fn new() -> Self {
        waiting::over();
        Self {
            out: BufWriter::new(io::stdout()),
            is_terminal: io::stdout().is_terminal(),
        }
    }

    pub(crate) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        match self.is_terminal {
            true => self
                .out
                .write_all(visible::lines(&String::from_utf8_lossy(line)).as_bytes()),
            false => self.out.write_all(line),
        }
    }

    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// A progress bar on a terminal, nothing elsewhere.
#[derive(Clone)]
pub(crate) struct Progress(ProgressBar);

impl Progress {
    /// One that is not shown.
    pub(crate) fn hidden() -> Self {
        Self(ProgressBar::hidden())
    }

    /// One that turns beside its message.
    fn spinner() -> Self {
        Self::shown(None, "{spinner} {msg}")
    }

    /// Without a length it turns.
    pub(crate) fn new(length: Option<u64>, template: &str) -> Self {
        waiting::over();
        Self::shown(length, template)
    }

    fn shown(length: Option<u64>, template: &str) -> Self {
        if !io::stderr().is_terminal() || is_plain() || look().is_still {
            return Self::hidden();
        }
        let bar = length.map_or_else(ProgressBar::new_spinner, ProgressBar::new);
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        bar.enable_steady_tick(Duration::from_millis(120));
        Self(bar)
    }

    pub(crate) fn is_hidden(&self) -> bool {
        self.0.is_hidden()
    }

    pub(crate) fn set_message(&self, text: impl AsRef<str>) {
        self.0.set_message(visible::lines(text.as_ref()).into_owned());
    }

    pub(crate) fn set_prefix(&self, text: impl AsRef<str>) {
        self.0.set_prefix(visible::lines(text.as_ref()).into_owned());
    }

    /// A line above the bar.
    pub(crate) fn println(&self, text: impl AsRef<str>) {
        self.0.println(visible::lines(text.as_ref()));
    }

    /// Does what writes to the terminal while the bar is out of the way.
    pub(crate) fn suspend<T>(&self, write: impl FnOnce() -> T) -> T {
        self.0.suspend(write)
    }

    pub(crate) fn set_length(&self, length: u64) {
        self.0.set_length(length);
    }

    pub(crate) fn set_position(&self, position: u64) {
        self.0.set_position(position);
    }

    pub(crate) fn inc(&self, by: u64) {
        self.0.inc(by);
    }

    pub(crate) fn reset(&self) {
        self.0.reset();
    }

    pub(crate) fn finish_and_clear(&self) {
        self.0.finish_and_clear();
    }
}

#[cfg(test)]
mod tests {
    use isx_property::check;

    use super::*;
    use crate::render::visible::is_unseen;
    use crate::render::visible::tests::hostile;

    #[test]
    fn a_terminal_gets_no_control_of_others() {
        check(hostile(), |text| {
            for (is, is_terminal) in [
                (Text::Words, false),
                (Text::Words, true),
                (Text::Data, true),
                (Text::Bytes, true),
            ] {
                let told = leaving(&text, is, is_terminal);
                assert!(!told.chars().any(|c| is_unseen(c) && !"\n\t".contains(c)), "{told:?}");
            }
            let told = leaving(&text, Text::Data, false);
            assert!(
                !told.chars().any(|c| c.is_control() && !"\n\t\r".contains(c)),
                "{told:?}"
            );
            assert_eq!(leaving(&text, Text::Bytes, false), text, "a pipe gets each byte");
        });
    }
}
