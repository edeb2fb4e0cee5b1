//! Signals: the first SIGTERM or SIGINT asks for a stop in good order, the second for one at once. SIGHUP stops nothing.
use std::io;
use std::sync::Arc;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::shell::inbox::{Inbox, Report};

/// The signals of this process that mean something.
pub(in crate::shell) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hang_up: Signal,
}

impl Signals {
    /// Takes them over from their default, which is to die.
    pub(in crate::shell) fn listen() -> io::Result<Self> {
        // With a handler, a write beyond `ulimit -f` fails with an error that the node can report.
        drop(signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw()))?);
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hang_up: signal(SignalKind::hangup())?,
        })
    }

    /// Hands them to the driver for as long as it lives.
    pub(in crate::shell) async fn forward(mut self, inbox: Arc<Inbox>) {
        let mut at_once = false;
        loop {
            let name = tokio::select! {
                _ = self.terminate.recv() => "SIGTERM",
                _ = self.interrupt.recv() => "SIGINT",
                _ = self.hang_up.recv() => {
                    // A terminal that closes sends it, and scripts that mean "reload".
                    tracing::info!(
                        "SIGHUP: the node goes on; changed certificates are read by themselves, settings at the next start"
                    );
                    continue;
                }
            };
            if at_once {
                tracing::warn!("{name} again: stopping at once");
            } else {
                tracing::info!("{name}: handing over and stopping; once more to stop at once");
            }
            inbox.push(Report::Stop { at_once });
            at_once = true;
        }
    }
}
