//! Turns SIGINT and SIGTERM into errors, so that a command can clean up and report its state.
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::CtlError;
use crate::exit;

fn catch(kind: SignalKind) -> Result<Signal, CtlError> {
    signal(kind).map_err(|error| CtlError::from_error(exit::UNEXPECTED, &error))
}

/// Lets the process outlive its terminal. Tokio never removes a handler.
pub(crate) fn ignore_hangups() -> Result<(), CtlError> {
    catch(SignalKind::hangup()).map(drop)
}

pub(crate) struct Signals([Signal; 2]);

impl Signals {
    /// From here on, these signals no longer end the process.
    pub(crate) fn catch() -> Result<Self, CtlError> {
        Ok(Self([catch(SignalKind::interrupt())?, catch(SignalKind::terminate())?]))
    }

    /// Cancels the work at a signal, including one that has arrived since the last call.
    pub(crate) async fn interrupt<T>(
        &mut self,
        work: impl Future<Output = Result<T, CtlError>>,
    ) -> Result<T, CtlError> {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            result = work => return result,
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        Err(CtlError::new(exit::INTERRUPTED, "interrupted"))
    }
}

/// The first signal calls `stop` and waits for the work to end. The second one cancels the work.
pub(crate) async fn run_until_stopped<T>(
    work: impl Future<Output = Result<T, CtlError>>,
    stop: impl FnOnce(),
) -> Result<T, CtlError> {
    let (mut signals, mut work) = (Signals::catch()?, std::pin::pin!(work));
    if let Ok(result) = signals.interrupt(async { Ok(work.as_mut().await) }).await {
        return result;
    }
    stop();
    signals.interrupt(work).await
}
