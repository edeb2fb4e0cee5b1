//! The directory's [quotas](isx_protocol::quota). They are one row, written from feature level 3 on.
use std::collections::BTreeMap;

use isx_protocol::error::{Code, WireError};
use isx_protocol::quota::{QUOTAS_MAX, QuotaChange, RATE_MAX};
use isx_protocol::request::Response;
use isx_protocol::schema::index;
use isx_protocol::units::RETENTION;

use super::Directory;
use super::rows::put;
use crate::rows::State;

pub(super) const TABLE: u8 = b'Q';

impl Directory {
    pub(super) fn order_quota(
        &mut self,
        change: &QuotaChange,
        by: &str,
        state: &mut dyn State,
    ) -> Result<Response, WireError> {
        let bad = |text: String| Err(WireError::new(Code::BadRequest, text));
        let is_new = match change {
            QuotaChange::Bytes { service, .. } if let Some((owner, _)) = index::parts(service) => {
                return bad(format!(
                    "{service} is an index, and counts towards the quota of {owner}"
                ));
            }
            QuotaChange::History { service, .. } if index::parts(service).is_some() => {
                return bad(format!("{service} is an index, and indexes keep no history"));
            }
            QuotaChange::Bytes { service, .. } | QuotaChange::History { service, .. }
                if !self.map.services.contains_key(service) =>
            {
                return Err(WireError::new(
                    Code::NoService,
                    format!("there is no service `{service}`"),
                ));
            }
            QuotaChange::Bytes { bytes: Some(0), .. } => return bad("a quota is at least 1 byte".to_owned()),
            QuotaChange::Bytes { service, bytes } => bytes.is_some() && !self.quotas.bytes.contains_key(service),
            QuotaChange::Rate { rate: Some(rate), .. } if !(1..=RATE_MAX).contains(rate) => {
                return bad(format!("a rate is 1 to {RATE_MAX} requests per second"));
            }
            QuotaChange::Rate { user, rate } => {
                self.token_role(user, None)?;
                rate.is_some() && !self.quotas.rates.contains_key(user)
            }
            QuotaChange::History { service, limit } => {
                if let Some(Err(why)) = limit.map(|limit| RETENTION.check(limit.keep_ms)) {
                    return bad(format!("keep-history: {why}"));
                }
                if limit.is_some_and(|limit| limit.max_bytes == Some(0)) {
                    return bad("history-max is at least 1 byte".to_owned());
                }
                limit.is_some() && !self.quotas.history.contains_key(service)
            }
            _ => return bad("this kind of quota is unknown".to_owned()),
        };
        if is_new && self.quotas.bytes.len() + self.quotas.rates.len() + self.quotas.history.len() >= QUOTAS_MAX {
            return Err(WireError::new(
                Code::BadRequest,
                format!("there are {QUOTAS_MAX} quotas already"),
            ));
        }
        if self.set_quota(change, state) {
            let what = match change {
                QuotaChange::History { .. } => "",
                _ => "the quota of ",
            };
            self.configured(format!("{by} set {what}{change}"), state);
        }
        Ok(Response::Asked)
    }

    /// Returns whether that is a change.
    pub(super) fn set_quota(&mut self, change: &QuotaChange, state: &mut dyn State) -> bool {
        let is_change = match change {
            QuotaChange::Bytes { service, bytes } => set(&mut self.quotas.bytes, service, *bytes),
            QuotaChange::Rate { user, rate } => set(&mut self.quotas.rates, user, *rate),
            QuotaChange::History { service, limit } => self.quotas.history.get(service).map(|old| old.1) != *limit,
            _ => false,
        };
        if is_change {
            self.changed(state);
            self.quotas.version = self.map.version;
            if let QuotaChange::History { service, limit } = change {
                let setting = limit.map(|limit| (self.map.version, limit));
                set(&mut self.quotas.history, service, setting);
            }
            put(state, TABLE, b"", &self.quotas);
        }
        is_change
    }
}

fn set<T: Copy + PartialEq>(limits: &mut BTreeMap<String, T>, name: &str, limit: Option<T>) -> bool {
    limit
        != match limit {
            Some(limit) => limits.insert(name.to_owned(), limit),
            None => limits.remove(name),
        }
}
