//! `POST /v1/_time`: a development cluster skips time, and waits until it has nothing left to do.
use std::time::{Duration, Instant};

use hyper::StatusCode;
use serde::Deserialize;
use serde_json::json;

use super::Node;
use super::call::{self, Call};
use super::entity::Answer;
use super::inbox::{WAIT, WAIT_MAX, seconds};
use super::problem::Problem;
use isx_protocol::ask;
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
        let busy = match call.look(ask::skip_time(left_ms)).await? {
            Ok(_) if left_ms == 0 => None,
            Ok(ms) => {
                left_ms = left_ms.saturating_sub(ms);
                Some("timers are due".to_owned())
            }
            Err(busy) => Some(busy),
        };
        if busy.is_none() || Instant::now() >= until {
            let body = json!({"secondsLeft": seconds(left_ms), "busy": busy});
            return Ok(call::json(StatusCode::OK, format!("{body}\n")));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}
