//! Ends a live table at the key `q`.
use std::io::{IsTerminal as _, Read as _, stdin, stdout};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};

use crate::exit;

/// What a shell reports for a process that SIGTERM has ended.
const TERMINATED: u8 = 143;

/// Restores the terminal's settings.
struct Restore(Termios);

impl Drop for Restore {
    fn drop(&mut self) {
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}

/// Returns the exit code when the operator quits, or `None` immediately unless this is the foreground job of a terminal.
pub(crate) async fn quit() -> Option<u8> {
    if !stdout().is_terminal() || tcgetpgrp(stdin()).ok()? != rustix::process::getpgrp() {
        return None;
    }
    // Their default action would leave the terminal without echo.
    let (mut interrupt, mut terminate) = (
        signal(SignalKind::interrupt()).ok()?,
        signal(SignalKind::terminate()).ok()?,
    );
    let original = Restore(tcgetattr(stdin()).ok()?);
    let mut unbuffered = original.0.clone();
    unbuffered.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
    tcsetattr(stdin(), OptionalActions::Now, &unbuffered).ok()?;
    let (sender, pressed) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(stdin().lock().bytes().map_while(Result::ok).any(|key| key == b'q')));
    tokio::select! {
        Ok(true) = pressed => Some(exit::OK),
        _ = interrupt.recv() => Some(exit::INTERRUPTED),
        _ = terminate.recv() => Some(TERMINATED),
    }
}
