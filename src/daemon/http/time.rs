//! `POST /v1/_time`: a development cluster skips time, and waits until it has nothing left to do.
use std::time::{Duration, Instant};

use hyper::StatusCode;
use serde::Deserialize;
use serde_json::json;

use super::Node;
use super::call::{self, Call};
use super::entity::{Answer, unexpected};
use super::inbox::{WAIT, WAIT_MAX, seconds};
use super::problem::Problem;
use isx_protocol::request::{Request, Response};
use isx_protocol::units::millis;

const POLL_EVERY: Duration = Duration::from_millis(1);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Skip {
    seconds: f64,
}

pub(super) async fn skip(call: &mut Call<'_, impl Node>, body: &[u8]) -> Answer {
    call.expects("application/json")?;
    let skip: Skip = serde_json::from_slice(body).map_err(|error| Problem::bad_request(error.to_string()))?;
    let span = Duration::try_from_secs_f64(skip.seconds);
    let mut left_ms = millis(span.map_err(|_| Problem::bad_request("`seconds` must be 0 or more"))?);
    let until = call.extend_limit(call.preferred_wait().unwrap_or(WAIT).min(WAIT_MAX));
    loop {
        let busy = match call.look(Request::SkipTime { limit_ms: left_ms }).await? {
            Response::Skipped(Ok(_)) if left_ms == 0 => None,
            Response::Skipped(Ok(ms)) => {
                left_ms = left_ms.saturating_sub(ms);
                Some("timers are due".to_owned())
            }
            Response::Skipped(Err(busy)) => Some(busy),
            other => return Err(unexpected(&other)),
        };
        if busy.is_none() || Instant::now() >= until {
            let body = json!({"secondsLeft": seconds(left_ms), "busy": busy});
            return Ok(call::json(StatusCode::OK, format!("{body}\n")));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}
