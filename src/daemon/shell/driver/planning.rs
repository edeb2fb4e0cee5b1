//! Runs the plans of a large cluster beside the core thread.
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use super::Driver;
use crate::shell::inbox::Report;

impl Driver {
    pub(super) fn start_planner(&mut self) {
        let Some(job) = self.node.next_plan_job() else { return };
        let shared = self.shared.clone();
        tokio::task::spawn_blocking(move || {
            let planned = catch_unwind(AssertUnwindSafe(|| job.run()));
            // A panic stops the node as any other does. Otherwise the directory's leader would wait for this plan for ever.
            shared.inbox.push(Report::Run(Box::new(|driver| {
                driver
                    .node
                    .take_plan(planned.unwrap_or_else(|panic| resume_unwind(panic)));
            })));
        });
    }
}
