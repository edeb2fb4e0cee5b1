//! Answers to reads, from the rows of a shard that this node is sure to lead.

use isx_state::budget::Budgeted;
use isx_state::entity::document::packing;
use isx_state::entity::messages::refusals;
use isx_state::entity::messages::{pair, traces};
use isx_state::entity::pools::outcomes;
use isx_state::entity::pools::pool;
use isx_state::entity::schemas::schema;
use isx_state::entity::write::context::Delta;
use isx_state::entity::write::effects::Rules;
use isx_state::entity::write::machine;

use crate::config::NodeConfig;
use crate::group::messages::Messages;
use crate::group::shards::seal;
use crate::replica::{self, Replica};
use isx_protocol::change::History;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::RequestId;
use isx_protocol::key::{self, Position, RowKind};
use isx_protocol::request::{CHILDREN_PER_ANSWER, Child, ListContent, Request, Response, Write};
use isx_state::history::read;
use isx_state::rows::{State, StateError};
use isx_state::rules::judge_to_read;
use isx_state::sketch::Sketch;
use isx_state::time::Clock;

/// What an answer is made from.
pub(crate) struct Reader<'a> {
    pub(crate) replica: &'a Replica,
    pub(crate) rows: &'a Budgeted<'a>,
    pub(crate) clock: Clock,
    pub(crate) config: &'a NodeConfig,
    /// Messages of the shard's entities under way.
    pub(crate) messages: &'a Messages,
}

/// Why a replica answers no read, whatever is asked.
pub(crate) fn refusal(replica: &Replica) -> Option<WireError> {
    if replica.is_quarantined() {
        return Some(replica::not_leader());
    }
    replica.shard.sealed.is_some().then(|| seal::refusal(&replica.shard))
}

impl Reader<'_> {
    /// The answer to a read of what the shard holds.
    pub(crate) fn answer(&self, request: &Request) -> Result<Response, StateError> {
        let order = self.replica.order();
        let at = |service: &str, key: &str| order.position(service, key);
        let place = |position: &Position| order.place(position.clone());
        Ok(match request {
            Request::Rebuild(step) => self.rebuild(step)?,
            Request::JobScan(scan) => self.scan_for_job(scan)?,
            Request::JobBatch(batch) => self.try_batch(batch)?,
            Request::SchemaRevision { .. } => {
                Response::SchemaRevision(self.replica.schema.texts.first().map_or(0, |own| own.revision))
            }
            Request::Get { service, key } => self.get(&at(service, key))?,
            Request::ShowPair { service, key, with } => {
                Response::Pair(Box::new(pair::view(&at(service, key), with, self.rows)?))
            }
            Request::Children {
                service,
                key,
                relation,
                after,
            } => self.children(&at(service, key), relation, after)?,
            Request::History { service, key } => self.history(&at(service, key))?,
            Request::Retained { service, key, query } => self.retained().answer(&at(service, key), *query)?,
            Request::SearchHistory(search) => self.retained().search(search)?,
            Request::ShowRequest { service, key, id } => self.show_request(service, key, *id)?,
            Request::List {
                from,
                to,
                limit,
                content,
            } => match *content {
                ListContent::Candidates { backward } => self.scan(from, to, *limit, backward)?,
                content => self.list(from, to, *limit, content)?,
            },
            Request::Activities {
                service,
                key,
                with,
                after,
                limit,
            } => {
                let view = self.activities(&at(service, key), with.as_ref(), after.as_ref(), *limit)?;
                Response::Activities(Box::new(view))
            }
            Request::ListActivities {
                from,
                to,
                after,
                filter,
                limit,
            } => self.list_activities(&place(from), &place(to), after.as_ref(), *filter, *limit)?,
            Request::Ledger {
                from,
                to,
                resume,
                limit,
            } => {
                let query = pool::Query {
                    from: &place(from),
                    to: &place(to),
                    resume,
                    limit: *limit as usize,
                    range: &self.replica.shard.range,
                    clock: &self.replica.clock,
                    now_ms: self.replica.clock_now(self.clock.now).0,
                };
                let rules = judge_to_read(self.replica, self.config.tells_messages)?;
                Response::Ledger(Box::new(pool::page(&query, &rules, self.rows)?))
            }
            Request::Reservations { service, key, numbers } => {
                Response::Reservations(outcomes::list(&at(service, key), numbers, self.rows)?)
            }
            Request::MessageOutcome {
                service,
                key,
                session,
                number,
                version,
            } => Response::MessageOutcome(refusals::archived(
                &at(service, key),
                (*session, *number),
                *version,
                self.rows,
            )?),
            Request::Write {
                write, dry_run: true, ..
            } => self.try_write(write)?,
            Request::Inbox { service, key, query } => self.inbox(&at(service, key), query)?.into(),
            Request::ListInboxes {
                from,
                to,
                only_parked,
                limit,
            } => self
                .list_inboxes(&place(from), &place(to), *only_parked, *limit)?
                .into(),
            _ => Response::Error(WireError::new(Code::BadRequest, "not a read")),
        })
    }

    /// What a write would be answered now: it is applied, to rows that are then discarded.
    fn try_write(&self, write: &Write) -> Result<Response, StateError> {
        let context = self
            .replica
            .read_context(&Position::new(&write.service, &write.key), self.clock.wall_ms);
        let rules = judge_to_read(self.replica, self.config.tells_messages)?;
        let mut sketch = Sketch::over(self.rows);
        let outcome = machine::apply(
            write,
            false,
            context,
            &rules,
            &|_| false,
            &mut sketch,
            &mut Delta::default(),
        )?;
        machine::respond(write, outcome, context, &sketch)
    }

    fn get(&self, position: &Position) -> Result<Response, StateError> {
        let row = key::row_key(position, RowKind::Head, &[]);
        let head = self
            .rows
            .get(&row)?
            .map(|value| packing::decode_current(&row, &value))
            .transpose()?;
        let expires = head.as_ref().and_then(|head| head.expires);
        let mut entity = head.and_then(machine::entity);
        if let (Some(entity), Some(expires)) = (&mut entity, expires) {
            let due_ms = self.replica.clock.when_due(position, expires.due_ms);
            let lasts_ms = due_ms.saturating_sub(self.replica.clock_now(self.clock.now).0);
            // The label that was written down does not count time without a leader.
            entity.expires_ms = Some(self.clock.wall_ms + lasts_ms);
            entity.lasts_ms = Some(lasts_ms);
        }
        if let Some(entity) = entity.as_mut().filter(|_| !self.replica.schema.is_empty()) {
            entity.aggregates = schema::aggregates(position, self.rows)?;
        }
        Ok(Response::Entity(entity))
    }

    fn children(&self, parent: &Position, relation: &str, after: &str) -> Result<Response, StateError> {
        let children = schema::children(parent, relation, after, CHILDREN_PER_ANSWER, self.rows)?;
        let rules = judge_to_read(self.replica, self.config.tells_messages)?;
        let declared = rules
            .ruleset()
            .and_then(|rules| rules.own.schema.child_relation(relation));
        let of = |(key, row): (String, schema::ChildRow)| Child {
            service: Some(declared.map(|relation| relation.service.clone()).unwrap_or_default()),
            key,
            attached: row.attached,
            feeds: row.feeds,
        };
        Ok(Response::Children(children.into_iter().map(of).collect()))
    }

    fn history(&self, position: &Position) -> Result<Response, StateError> {
        let versions = machine::history(position, self.rows)?;
        let (messages, has_more) = traces::traces(position, &versions, self.rows)?;
        Ok(Response::History(Box::new(History {
            versions,
            messages,
            has_more,
        })))
    }

    pub(super) fn retained(&self) -> read::Reader<'_> {
        read::Reader {
            shard: self.replica,
            wall_ms: self.clock.wall_ms,
            rows: self.rows,
        }
    }

    fn show_request(&self, service: &str, key: &str, id: RequestId) -> Result<Response, StateError> {
        let context = self
            .replica
            .read_context(&Position::new(service, key), self.clock.wall_ms);
        Ok(match machine::show_request(service, key, id, context, self.rows)? {
            Some(Err(error)) => Response::Error(error),
            Some(Ok(written)) => Response::Request(Some(written)),
            None => Response::Request(None),
        })
    }
}
