//! S22 SHOWN: at the end of a run each view of the product is asked for, and compared with what the checkers have recorded. It breaks if a
//! view leaves something out (mutants `HistoryLosesAVersion`, `AuditForgetsUnreported`) or shows something else (`LedgerHidesWhatWasTaken`).
//! This file has the views of entities, `cluster_views.rs` the others.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::World;
use crate::check::{Asked, Outcome, Property, Record, Violation};
use crate::client::{Client, HOT_KEYS, PARENTS};
use isx_protocol::activity::ActivityFilter;
use isx_protocol::change::{How, Version};
use isx_protocol::key::{Position, RowKind, split_row_key};
use isx_protocol::request::{Change, ListContent, Request, Response};
use isx_state::entity::document::packing::decode_head;
use isx_state::knobs;
use isx_state::rows::State;

/// Version and document by key.
pub(super) type Listing = Vec<(String, u64, Bytes)>;

/// Entities of one kind whose views are asked for.
const SAMPLES: usize = 6;

/// Demands that a view shows what is expected.
pub(super) fn shows<T: PartialEq + Debug>(view: &impl Debug, shown: T, expected: T) -> Result<(), Violation> {
    match shown == expected {
        true => Ok(()),
        false => Err(Violation::new(
            Property::Shown,
            format!("{view:?} shows {shown:?}\nin place of {expected:?}"),
        )),
    }
}

fn names(entity: &Position) -> (String, String) {
    let (service, key) = entity.parts();
    (service.to_owned(), key.unwrap_or_default().to_owned())
}

impl World {
    /// The last answer is not of the kind that its request asks for.
    pub(super) fn unfit(&self, request: &Request) -> Violation {
        Violation::new(
            Property::Shown,
            format!("{request:?} was answered with {:?}", self.looked.1),
        )
    }

    /// Judges all views of entities, and returns the listing of each service.
    pub(super) fn judge_entity_views(&mut self, records: &[Record]) -> Result<BTreeMap<String, Listing>, Violation> {
        let shards = self.judges.cover.shards().filter(|shard| shard.id.0 != 0);
        let mut listings = BTreeMap::new();
        for service in shards
            .map(|shard| shard.range.service().to_owned())
            .collect::<BTreeSet<_>>()
        {
            let listing = self.listing(&service)?;
            if let Some(stored) = self.stored(&service) {
                shows(&service, &listing, &stored)?;
            }
            listings.insert(service, listing);
        }
        for (service, keys) in HOT_KEYS {
            for key in keys {
                self.judge_history_of((service.to_owned(), key.to_owned()), records)?;
            }
        }
        self.judge_requests()?;
        self.judge_ledgers()?;
        self.judge_activities()?;
        if self.stage.has_families {
            self.judge_children(&listings["profile"])?;
        }
        Ok(listings)
    }

    /// All pages of a service or an index.
    fn listing(&mut self, service: &str) -> Result<Listing, Violation> {
        let (mut from, mut listing) = (Some(Position::new(service, "")), Listing::new());
        let mut is_hashed = false;
        while let Some(start) = from {
            let request = Request::List {
                from: start.clone(),
                to: Position::end_of(service),
                limit: 7,
                content: ListContent::Documents,
            };
            let Response::Listed { items, next } = self.look(&request)? else {
                return Err(self.unfit(&request));
            };
            if next.as_ref().is_some_and(|next| *next <= start) {
                return Err(self.unfit(&request));
            }
            listing.extend(items.into_iter().map(|item| (item.key, item.version, item.document)));
            from = next;
            is_hashed |= from.as_ref().is_some_and(Position::is_hashed);
        }
        if is_hashed {
            listing.sort();
        }
        Ok(listing)
    }

    /// The entities in the leaders' rows, which the other properties have judged. `None` during an election.
    fn stored(&self, service: &str) -> Option<Listing> {
        let mut stored = Listing::new();
        for shard in self
            .judges
            .cover
            .shards()
            .filter(|shard| shard.id.0 != 0 && shard.range.service() == service)
        {
            let mut visit = |row: &Bytes, value: &Bytes| {
                if let Some((entity, kind, _)) = split_row_key(row)
                    && kind == RowKind::Head as u8
                    && let Ok(head) = decode_head(row, value)
                    && head.exists
                {
                    stored.push((names(&entity).1, head.version, head.document));
                }
                ControlFlow::Continue(())
            };
            self.store_of(&shard.range.start)?
                .scan(&shard.range.start.0, &shard.range.end.0, &mut visit)
                .ok()?;
        }
        stored.sort();
        Some(stored)
    }

    /// The latest versions are all there, each as the client that made it has it.
    fn judge_history_of(&mut self, entity: (String, String), records: &[Record]) -> Result<(), Violation> {
        let request = Request::History {
            service: entity.0.clone(),
            key: entity.1.clone(),
        };
        let Response::History(history) = self.look(&request)? else {
            return Err(self.unfit(&request));
        };
        let mut newest = history.versions.first().map_or(0, |first| first.version);
        for record in records.iter().filter(|record| record.entity == entity) {
            let (&Outcome::Ok(version), Asked::Write { change, .. }) = (&record.outcome, &record.asked) else {
                continue;
            };
            newest = newest.max(version);
            let Some(shown) = history.versions.iter().find(|shown| shown.version == version) else {
                continue;
            };
            let (how, bytes) = match change {
                Change::Put(document) => (How::Put, document.len() as u32),
                Change::Delete => (How::Delete, 0),
                _ => (How::Patch, shown.bytes),
            };
            shows(
                &request,
                shown,
                &Version {
                    how,
                    bytes,
                    request: record.id,
                    ..shown.clone()
                },
            )?;
        }
        let numbers: Vec<u64> = history.versions.iter().map(|shown| shown.version).collect();
        // Reclaiming ends a history.
        let kept = if self.stage.reclaims {
            numbers.len()
        } else {
            knobs::head_versions_max()
        };
        shows(&request, numbers, (1..=newest).rev().take(kept).collect())
    }

    /// A write that was acknowledged, and that its client may still ask for, is not shown as unknown.
    fn judge_requests(&mut self) -> Result<(), Violation> {
        let hedged = self
            .all_hedged()
            // Request ids expire during a leap.
            .filter(|hedged| hedged.happened() == Some(true) && self.leapt.0 == 0)
            .map(|hedged| &hedged.write)
            .take(SAMPLES);
        for write in self
            .clients
            .iter()
            .filter_map(Client::last_written)
            .chain(hedged)
            .cloned()
            .collect::<Vec<_>>()
        {
            let request = Request::ShowRequest {
                key: write.entity_key(),
                service: write.service,
                id: write.id,
            };
            let Response::Request(Some(written)) = self.look(&request)? else {
                return Err(self.unfit(&request));
            };
            self.judges.once.written(write.id, &written)?;
        }
        Ok(())
    }

    fn judge_ledgers(&mut self) -> Result<(), Violation> {
        for (holder, confirmed) in self.judges.ledger.confirmed() {
            let request = Request::Ledger {
                to: holder.successor(),
                from: holder,
                resume: Bytes::new(),
                limit: 100,
            };
            let Response::Ledger(page) = self.look(&request)? else {
                return Err(self.unfit(&request));
            };
            let sums = page.pools.iter().fold((0, 0, 0), |sums, pool| {
                (sums.0 + pool.confirmed, sums.1 + pool.reserved, sums.2 + pool.open)
            });
            shows(&request, (sums, page.items.len()), ((confirmed, 0, 0), 0))?;
        }
        for (requester, ended) in self.judges.ledger.by_requester().into_iter().take(SAMPLES) {
            let (service, key) = names(&requester);
            let request = Request::Reservations {
                service,
                key,
                numbers: Vec::new(),
            };
            let Response::Reservations(all) = self.look(&request)? else {
                return Err(self.unfit(&request));
            };
            shows(
                &request,
                all.items
                    .iter()
                    .map(|known| &known.operation)
                    .map(|shown| (shown.operation, (shown.amount, Some(shown.stage))))
                    .collect(),
                ended,
            )?;
        }
        Ok(())
    }

    fn judge_activities(&mut self) -> Result<(), Violation> {
        for (sender, sessions) in self.judges.mail.sessions().into_iter().take(SAMPLES) {
            let (service, key) = names(&sender);
            if !self.services.contains(&service) {
                continue;
            }
            let request = Request::Activities {
                service,
                key,
                with: None,
                after: None,
                limit: 100,
            };
            let Response::Activities(view) = self.look(&request)? else {
                return Err(self.unfit(&request));
            };
            // A reclaimed sender has no count, or starts again from its shard's.
            let is_reclaimed = self.stage.reclaims && (view.sessions == 0 || view.sessions > sessions);
            // A refusal that returns after its session has ended opens a new one to be parked in, which may never carry a message.
            let has_parked = (sessions..=sessions + self.judges.parking.parked_by(&sender)).contains(&view.sessions);
            let sessions = if is_reclaimed || has_parked {
                view.sessions
            } else {
                sessions
            };
            shows(
                &request,
                (view.sessions, view.outstanding, view.pairs),
                (sessions, 0, Vec::new()),
            )?;
            let mut after = None;
            loop {
                let request = Request::ListActivities {
                    to: sender.successor(),
                    from: sender.clone(),
                    after,
                    filter: ActivityFilter::All,
                    limit: 100,
                };
                let Response::ActivitiesListed { items, after: more, .. } = self.look(&request)? else {
                    return Err(self.unfit(&request));
                };
                shows(&request, items, Vec::new())?;
                if more.is_none() {
                    break;
                }
                after = more;
            }
        }
        Ok(())
    }

    fn judge_children(&mut self, profiles: &Listing) -> Result<(), Violation> {
        for parent in PARENTS {
            let request = Request::Children {
                service: "campaign".to_owned(),
                key: parent.to_owned(),
                relation: "profiles".to_owned(),
                after: String::new(),
            };
            let Response::Children(children) = self.look(&request)? else {
                return Err(self.unfit(&request));
            };
            let is_child = |document: &Bytes| {
                serde_json::from_slice::<serde_json::Value>(document).is_ok_and(|profile| profile["campaign"] == parent)
            };
            let expected: Vec<&String> = profiles
                .iter()
                .filter(|(.., document)| is_child(document))
                .map(|(key, ..)| key)
                .collect();
            shows(&request, children.iter().map(|child| &child.key).collect(), expected)?;
        }
        Ok(())
    }
}
