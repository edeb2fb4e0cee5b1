//! Polls the cluster through elections and restarts.
use std::time::{Duration, Instant};

use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use crate::render::text::span;
use crate::screen::waiting;
use isx_protocol::error::Code;

const POLL_EVERY: Duration = Duration::from_millis(250);
const REPORT_EVERY: Duration = Duration::from_secs(30);

/// Calls `obstacle` until it returns `None`. Fails with the last obstacle after `limit`.
pub(super) async fn until_clear(
    env: &Environment,
    limit: Duration,
    mut obstacle: impl AsyncFnMut() -> Result<Option<String>, CtlError>,
) -> Result<(), CtlError> {
    let (began, mut reported) = (Instant::now(), Instant::now());
    loop {
        let asked = Instant::now();
        let reason = match obstacle().await {
            Ok(None) => return Ok(()),
            Ok(Some(reason)) => reason,
            Err(error) if is_temporary(&error) => match error.blockers.first() {
                Some(blocker) => blocker.text.clone(),
                None => error.message,
            },
            Err(error) => return Err(error),
        };
        if began.elapsed() >= limit {
            let message = format!("stopped waiting after {}: {reason}", span(limit.as_millis() as u64));
            return Err(CtlError::new(exit::TIME_LIMIT, message).next("isxctl health"));
        }
        if reported.elapsed() >= REPORT_EVERY {
            reported = Instant::now();
            env.say(&format!("still waiting: {reason}"));
        }
        waiting::wait_for(reason);
        // A large cluster answers slowly, and is polled less often.
        tokio::time::sleep(asked.elapsed().clamp(POLL_EVERY, 4 * POLL_EVERY)).await;
    }
}

fn is_temporary(error: &CtlError) -> bool {
    matches!(
        error.exit,
        exit::UNREACHABLE | exit::TIME_LIMIT | exit::UNKNOWN | exit::THROTTLED
    ) || error.code == Some(Code::UnsafeOp)
}
