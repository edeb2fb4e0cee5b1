//! Turns reclaiming on, and compares each replica's count of its residue with its rows (S22 SHOWN).
use std::ops::ControlFlow;

use isx_protocol::key::{RowKind, split_row_key};
use isx_protocol::level;
use isx_protocol::operator::Order;
use isx_protocol::reclaim::Residue;
use isx_state::entity::document::packing::decode_head;
use isx_state::rows::State;

use super::World;
use super::views::shows;
use crate::check::Violation;

const ORDERS_MAX: u64 = 12;

impl World {
    /// Repeats the order for a few seconds, because it does not wait for an answer.
    pub(super) fn order_retention(&mut self) {
        for service in self.services.clone() {
            if !self.stage.reclaims || self.retention_orders == ORDERS_MAX || self.is_healed {
                return;
            }
            self.retention_orders += 1;
            let number = self.retention_orders;
            self.send_order(
                number as usize % self.machines.len(),
                number << 48,
                Order::SetRetention {
                    service,
                    after_ms: Some(1_000),
                },
            );
        }
    }

    pub(super) fn judge_residue(&self) -> Result<(), Violation> {
        for process in self.machines.iter().flat_map(|machine| &machine.process) {
            for replica in process
                .node
                .replicas()
                .filter(|replica| replica.level() >= level::SERVED)
            {
                let (range, mut found) = (&replica.shard.range, Residue::default());
                let scanned = process.store.scan(&range.start.0, &range.end.0, &mut |row, value| {
                    match split_row_key(row).and_then(|(_, kind, _)| RowKind::of(kind)) {
                        Some(RowKind::Source) => found.sources += 1,
                        Some(RowKind::Head) if let Ok(head) = decode_head(row, value) => {
                            found.with_requests += i64::from(head.overflow.is_some() && head.lineage.sweep_ms == 0);
                            found.deleted += i64::from(!head.exists);
                            found.deleted_bytes += if head.exists {
                                0
                            } else {
                                (row.len() + value.len()) as i64
                            };
                        }
                        _ => {}
                    }
                    ControlFlow::Continue(())
                });
                // The count is exact only for a sound replica that waits for no recount or installation.
                if scanned.is_ok()
                    && !self.allows_damage
                    && !replica.needs_recount()
                    && !replica.is_quarantined()
                    && replica.is_idle()
                {
                    shows(&(replica.shard.id, "residue"), replica.extension.residue, found)?;
                }
            }
        }
        Ok(())
    }
}
