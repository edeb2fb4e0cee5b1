//! Lists that are longer than the terminal go through a pager.
use std::io::Write as _;
use std::process::{Command, Stdio};

use terminal_size::{Height, Width, terminal_size_of};
use tokio::signal::unix::{SignalKind, signal};

/// Ends by itself where all fits, shows colours, and leaves what was read on the screen.
const USUAL: &str = "less -FRX";

/// Columns and lines of the terminal that standard output goes to; `None` where that is no terminal.
pub(crate) fn size() -> Option<(usize, usize)> {
    let (Width(columns), Height(lines)) = terminal_size_of(std::io::stdout())?;
    (columns > 0 && lines > 0).then_some((columns.into(), lines.into()))
}

/// Which program shows a text of so many lines: `None` for one that fits, and where `PAGER` says that none is wanted.
fn program(lines: usize, room: usize, named: Option<String>) -> Option<String> {
    let named = named.unwrap_or_else(|| USUAL.to_owned());
    let is_none = matches!(named.trim(), "" | "cat");
    // The line of the next prompt needs room, too.
    (lines >= room && !is_none).then_some(named)
}

/// Shows a text in the pager. Says whether it did.
pub(crate) fn show(text: &str) -> bool {
    let Some((_, room)) = size() else { return false };
    let Some(program) = program(text.lines().count(), room, std::env::var("PAGER").ok()) else {
        return false;
    };
    // Ctrl-C is for the pager. If this program ended first, the shell and the pager would read the same terminal.
    let _ignored = signal(SignalKind::interrupt());
    let child = Command::new("sh").args(["-c", &program]).stdin(Stdio::piped()).spawn();
    let Ok(mut child) = child else { return false };
    if let Some(mut pipe) = child.stdin.take() {
        // The user may close the pager before the end.
        let _ = pipe.write_all(text.as_bytes());
    }
    // What `sh` says of a program that does not exist.
    child.wait().is_ok_and(|status| status.code() != Some(127))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_does_not_fit_is_paged() {
        let named = |name: &str| Some(name.to_owned());
        assert_eq!(program(24, 24, None).as_deref(), Some(USUAL));
        assert_eq!(program(24, 24, named("most")).as_deref(), Some("most"));
        assert_eq!(program(23, 24, None), None);
        assert_eq!(
            (program(99, 24, named("cat")), program(99, 24, named(" "))),
            (None, None)
        );
    }
}
