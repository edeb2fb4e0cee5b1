//! Where the spans of traces go: to the log, and to a collector if one is configured.
mod otlp;

use std::sync::Arc;

use tokio::sync::mpsc::Sender;

use crate::config::Config;
use crate::shell::os::clock::now_ms;
use crate::shell::telemetry::{Counters, count, tell};
use isx_core::event::Event;
use isx_protocol::trace::TraceSpan;

/// The way out for spans. It never waits.
pub(in crate::shell) struct Spans {
    /// Each span with its end. Unit: ms since 1970.
    collector: Option<Sender<(TraceSpan, u64)>>,
    counters: Arc<Counters>,
}

impl Spans {
    pub(in crate::shell) fn start(
        config: &Config,
        counters: &Arc<Counters>,
        attempts: &Arc<super::failures::Attempts>,
    ) -> Self {
        let collector = config
            .otlp
            .map(|address| otlp::start(address, config, counters.clone(), attempts.clone()));
        // Such a build refuses the setting.
        Self {
            collector,
            counters: counters.clone(),
        }
    }

    /// Records a span that ends now.
    pub(in crate::shell) fn record(&self, span: TraceSpan) {
        if let Some(collector) = &self.collector
            && collector.try_send((span.clone(), now_ms())).is_err()
        {
            count(&self.counters.spans_dropped);
        }
        tell(&Event::Traced(Box::new(span)));
    }
}
