//! A service's `--keep-history` and `--history-max`.
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::{Value, json};

use crate::command::quota;
use crate::error::CtlError;
use crate::exit;
use crate::render::shell::command;
use crate::render::text::{size, timestamp};
use isx_client::{Client, ClientError};
use isx_protocol::ask;
use isx_protocol::edit::{Edit, Values};
use isx_protocol::error::Code;
use isx_protocol::history::wire::HistorySearch;
use isx_protocol::key::KeyRange;
use isx_protocol::quota::{HistoryLimit, QuotaStatus};
use isx_protocol::units::{RETENTION, instant_text, millis, parse_size};

const POLL: Duration = Duration::from_millis(100);

/// A value, or none because the operator has turned the setting off.
#[derive(Debug, Clone, Copy)]
pub(super) struct Setting(Option<u64>);

pub(super) fn parse_keep(text: &str) -> Result<Setting, String> {
    let span = (text != "off").then(|| {
        RETENTION
            .parse(text)
            .map_err(|why| format!("{why}; `off` turns history off"))
    });
    Ok(Setting(span.transpose()?.map(millis)))
}

pub(super) fn parse_max(text: &str) -> Result<Setting, String> {
    let bytes = (text != "none").then(|| parse_size(text).map_err(|why| format!("{why}; `none` removes the limit")));
    bytes.transpose().map(Setting)
}

/// A service's setting, and the one that the operator wants.
pub(super) struct HistoryChange {
    old: Option<HistoryLimit>,
    new: Option<HistoryLimit>,
}

impl HistoryChange {
    /// `None` if neither flag is given.
    pub(super) async fn resolve(
        client: &Client,
        service: &str,
        keep: Option<Setting>,
        max: Option<Setting>,
    ) -> Result<Option<Self>, CtlError> {
        if keep.is_none() && max.is_none() {
            return Ok(None);
        }
        let old = quota::status(client)
            .await?
            .quotas
            .history
            .get(service)
            .map(|&(_, limit)| limit);
        let keep_ms = keep.map_or(old.map(|old| old.keep_ms), |keep| keep.0);
        let max_bytes = max.map_or(old.and_then(|old| old.max_bytes), |max| max.0);
        if keep_ms.is_none() && max.is_some_and(|max| max.0.is_some()) {
            return Err(CtlError::new(
                exit::USAGE,
                "--history-max needs a time: add --keep-history, such as 30d",
            ));
        }
        let new = keep_ms.map(|keep_ms| HistoryLimit::new(keep_ms, max_bytes));
        Ok(Some(Self { old, new }))
    }

    /// The line for the operator, if there is a change.
    pub(super) fn text(&self, service: &str) -> Option<String> {
        let [old, new] =
            [self.old, self.new].map(|limit| limit.map_or_else(|| "off".to_owned(), |limit| limit.to_string()));
        (self.old != self.new).then(|| format!("{service} history  {old} -> {new}\n"))
    }

    /// Whether it can remove history that the old setting keeps.
    pub(super) fn discards(&self) -> bool {
        let bounds = |limit: HistoryLimit| [limit.keep_ms, limit.max_bytes.unwrap_or(u64::MAX)];
        let [old, new] = [self.old, self.new].map(|limit| limit.map_or([0; 2], bounds));
        old.iter().zip(new).any(|(&old, new)| new < old)
    }

    pub(super) fn edit(&self, service: &str) -> Option<Edit> {
        let (seen, wanted) = (self.old, self.new);
        (seen != wanted).then(|| Edit::History(service.to_owned(), Values { seen, wanted }))
    }

    /// Waits until every shard has the setting, so that it holds for each write after the command.
    pub(super) async fn wait(&self, client: &Client, service: &str) -> Result<(), CtlError> {
        let deadline = Instant::now() + client.timeout();
        let mut ranges = Vec::new();
        if self.new.is_none() {
            let shards = client.map().await?.shards.into_iter().map(|shard| shard.range);
            ranges.extend(shards.filter(|range| range.service() == service));
        }
        loop {
            let is_done = match self.new {
                Some(_) => is_recording(client, service).await?,
                None => have_stopped(client, &mut ranges).await?,
            };
            if is_done {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let text = format!(
                    "the setting is stored, but not all shards of {service} have it yet; repeat the command to wait for them"
                );
                return Err(CtlError::new(exit::TIME_LIMIT, text).next(command!("isxctl service show {}", service)));
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

async fn is_recording(client: &Client, service: &str) -> Result<bool, CtlError> {
    let status = quota::status(client).await?;
    let setting = status.quotas.history.get(service).map(|&(setting, _)| setting);
    Ok(status.history.get(service).map(|usage| usage.setting) >= setting)
}

/// Removes the ranges whose shards refuse to read history. The directory has no reports of a service without it.
async fn have_stopped(client: &Client, ranges: &mut Vec<KeyRange>) -> Result<bool, CtlError> {
    while let Some(range) = ranges.last() {
        let search = HistorySearch {
            from: range.start.clone(),
            to: range.end.clone(),
            resume: Bytes::from_static(&[u8::MAX]),
            since_ms: 0,
            user: None,
            cascades: false,
        };
        match client.request(ask::search_history(search)).await {
            Err(ClientError::Refused(error)) if error.code == Code::NotRetained => {
                ranges.pop();
            }
            other => return Ok(other.map(|_| false)?),
        }
    }
    Ok(true)
}

/// A service's setting, size and reach, as a line and as JSON. `None` if it keeps no history.
pub(super) fn describe(status: &QuotaStatus, service: &str) -> Option<(String, Value)> {
    let &(setting, limit) = status.quotas.history.get(service)?;
    let usage = status.history.get(service).filter(|usage| usage.setting >= setting);
    let text = match usage {
        Some(usage) => format!(
            "{limit}: {}, back to {}",
            size(usage.bytes),
            timestamp(usage.reaches_ms)
        ),
        None => format!("{limit}; not all shards have reported it"),
    };
    let document = json!({
        "keepMs": limit.keep_ms, "maxBytes": limit.max_bytes, "bytes": usage.map(|usage| usage.bytes),
        "reachesBackTo": usage.map(|usage| instant_text(usage.reaches_ms)), "shortened": usage.map(|usage| usage.is_shortened),
    });
    Some((text, document))
}
