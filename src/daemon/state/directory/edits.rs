//! Applies [edits](isx_protocol::edit): merges each into the present settings, and checks what only the merged values can break.
use super::{Directory, DirectoryCommand};
use crate::rows::State;
use isx_protocol::edit::{Edit, Merge};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::RequestId;
use isx_protocol::operator::PlacementRule;
use isx_protocol::request::{Request, Response};

impl Directory {
    /// The request that has the effect of this edit now.
    pub fn merge_edit(&self, edit: &Edit) -> Result<Request, WireError> {
        let policy = &self.map.policy;
        let merged = match edit {
            Edit::Cluster(values) => values.over(self.ledger.settings.clone()).map(Edit::Cluster),
            Edit::Router(values) => values.over(policy.router).map(Edit::Router),
            Edit::Service(name, values) => {
                let missing = || {
                    WireError::new(
                        Code::NoService,
                        format!("there is no service `{name}`; nothing was changed"),
                    )
                };
                let service = self.map.services.get(name).ok_or_else(missing)?;
                values
                    .over((service.replicas, service.sizes))
                    .map(|values| Edit::Service(name.clone(), values))
            }
            Edit::ReclaimAfter(name, values) => values
                .over(self.retention.of(name))
                .map(|values| Edit::ReclaimAfter(name.clone(), values)),
            Edit::History(name, values) => {
                let current = self.quotas.history.get(name).map(|&(_, limit)| limit);
                values.over(current).map(|values| Edit::History(name.clone(), values))
            }
            Edit::Rule { seen, wanted, unmet } => {
                let blank = PlacementRule {
                    zones: 1,
                    ..PlacementRule::default()
                };
                let merged = match (policy.rules.get(&wanted.name), seen) {
                    (None, Some(_)) => Err("every setting"),
                    (current, seen) => current.unwrap_or(&blank).merge(seen.as_ref().unwrap_or(&blank), wanted),
                };
                merged.map(|wanted| Edit::Rule {
                    seen: None,
                    wanted,
                    unmet: *unmet,
                })
            }
        };
        let merged = merged.map_err(|flag| edit.conflict(flag))?;
        // The leader has checked each value, but perhaps beside other values than these.
        match &merged {
            Edit::Service(_, values)
                if values.wanted.1.merge_bytes > values.wanted.1.split_bytes / 2
                    && values.wanted.1 != values.seen.1 =>
            {
                Err(edit.conflict("a size"))
            }
            Edit::Rule { wanted, .. } if wanted.prefix.is_some() && wanted.service.is_none() => {
                Err(edit.conflict("the scope"))
            }
            _ => Ok(merged.overwriting(RequestId(0))),
        }
    }

    pub(super) fn apply_edits(
        &mut self,
        edits: &[Edit],
        by: &str,
        state: &mut dyn State,
    ) -> Result<Response, WireError> {
        let command = |edit| {
            let by = by.to_owned();
            let command = match self.merge_edit(edit)? {
                Request::SetSettings { settings, .. } => DirectoryCommand::SetSettings { settings, by },
                Request::SetService {
                    name, replicas, sizes, ..
                } => DirectoryCommand::SetService { name, replicas, sizes },
                Request::Order { order, .. } => DirectoryCommand::Order { order, by },
                _ => unreachable!("an edit is one of these"),
            };
            self.too_much(&command).map_or(Ok(command), Err)
        };
        let commands: Vec<_> = edits.iter().map(command).collect::<Result<_, _>>()?;
        // Only the setting of history can still be refused, and `isxctl` sends it first.
        for command in commands {
            if let Response::Error(error) = self.apply_at(&command, self.wall_ms, self.entry_level, state) {
                return Err(error);
            }
        }
        Ok(Response::Asked)
    }
}
