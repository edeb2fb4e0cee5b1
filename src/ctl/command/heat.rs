//! `isxctl heat`: requests by key range and time, as shades or as a picture.
use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::args::within;
use crate::command::shard::view::{bounds, service_of};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::Cluster;
use crate::link::traffic::{LAST, Load, per_second};
use crate::render::table::Listing;
use crate::render::text::span;
use crate::render::visible::cell;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::inspection::SLOT_S;
use isx_protocol::shard_map::ShardDescriptor;

/// Which keys, and which time.
#[derive(Debug, Clone, Args)]
pub struct HeatArgs {
    /// Time window; nodes keep one hour of samples in memory
    #[arg(long, value_name = "SPAN", value_parser = within(LAST), default_value = "1h")]
    last: Duration,
    /// Show only this service
    #[arg(long)]
    service: Option<String>,
    /// Also write the heat map to this SVG file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

const COLUMNS_MAX: u32 = 60;
/// With more shards, neighbours share a row.
const ROWS_MAX: usize = 40;
const SHADES: [char; 5] = ['·', '░', '▒', '▓', '█'];

/// Neighbouring shards of one service.
struct Row<'a> {
    shards: &'a [&'a ShardDescriptor],
    /// The oldest first. Unit: requests per second.
    rates: Vec<f64>,
}

impl Row<'_> {
    fn name(&self) -> String {
        match self.shards {
            [one] => one.id.to_string(),
            more => format!("{}+{}", more[0].id, more.len() - 1),
        }
    }

    fn keys(&self) -> String {
        let (first, last) = (self.shards[0], self.shards[self.shards.len() - 1]);
        format!(
            "{} [{:.16} .. {:.16})",
            service_of(first),
            bounds(&first.range).0,
            bounds(&last.range).1
        )
    }

    fn peak(&self) -> f64 {
        self.rates.iter().copied().fold(0.0, f64::max)
    }
}

/// From 0 to 1, by the square root: a range with a hundredth of the peak is still seen.
fn depth(rate: f64, peak: f64) -> f64 {
    if rate > 0.0 { (rate / peak).sqrt() } else { 0.0 }
}

pub(crate) async fn run(env: &Environment, args: HeatArgs) -> Ended {
    let (mut cluster, client) = (Cluster::ask(env).await?, env.connect().await?);
    args.service
        .as_ref()
        .map(|service| cluster.services.find(service))
        .transpose()?;
    let load = Load::ask(&mut cluster, &client, args.last).await;
    client.close().await;
    // A young cluster fills the width all the same.
    let known_s = load
        .told
        .values()
        .map(|traffic| traffic.span_ms.div_ceil(1_000) as u32)
        .max()
        .unwrap_or(0);
    let last_s = known_s.clamp(1, args.last.as_secs() as u32);
    let step_s = last_s.div_ceil(COLUMNS_MAX).next_multiple_of(SLOT_S);
    let is_wanted = |shard: &&ShardDescriptor| {
        shard.id != DIRECTORY_SHARD && args.service.as_ref().is_none_or(|name| shard.range.service() == name)
    };
    let shards: Vec<&ShardDescriptor> = cluster
        .in_order()
        .iter()
        .map(|health| health.shard)
        .filter(is_wanted)
        .collect();
    let by_service = shards.chunk_by(|a, b| a.range.service() == b.range.service());
    let groups = by_service.flat_map(|own| own.chunks(shards.len().div_ceil(ROWS_MAX)));
    let rows: Vec<Row<'_>> = groups
        .map(|shards| Row {
            shards,
            rates: rates(&load, shards, step_s, last_s),
        })
        .collect();
    let peak = rows.iter().map(Row::peak).fold(0.0, f64::max);
    let (whole, step) = (span(u64::from(last_s) * 1_000), span(u64::from(step_s) * 1_000));
    let legend = format!(
        "the last {whole}, {step} a column, now at the right; the darkest is {} req/s",
        per_second(peak).0
    );
    if let Some(path) = args.svg.as_ref().filter(|_| !env.global.dry_run) {
        let written = std::fs::write(path, svg(&rows, peak, &legend));
        written
            .map_err(|error| CtlError::new(exit::UNEXPECTED, format!("cannot write `{}`: {error}", path.display())))?;
    }
    let shade = move |rate: &f64| SHADES[(depth(*rate, peak) * 4.0).ceil() as usize];
    let mut listing = Listing::new("isx.heat/1")
        .kept(&["HEAT"])
        .column("SHARD", "shard", |row: &Row<'_>| row.name())
        .column("KEYS", "keys", |row| row.keys())
        .column("HEAT", "requestsPerSecond", move |row| {
            let rates: Vec<f64> = row.rates.iter().map(|rate| per_second(*rate).1).collect();
            (row.rates.iter().map(shade).collect::<String>(), rates)
        })
        .column("PEAK", "peakPerSecond", |row| per_second(row.peak()))
        .with(&rows);
    listing.about = cluster.envelope();
    listing.about.push(("columnMs", json!(u64::from(step_s) * 1_000)));
    let ended = env.print_listing(&listing)?;
    env.say(&legend);
    load.say_what_is_missing(env, &cluster);
    Ok(ended)
}

fn rates(load: &Load, shards: &[&ShardDescriptor], step_s: u32, last_s: u32) -> Vec<f64> {
    let mut rates = vec![0.0; last_s.div_ceil(step_s) as usize];
    let told = load.told.values().flat_map(|traffic| &traffic.shards);
    for &(age_s, requests) in told
        .filter(|told| shards.iter().any(|shard| shard.id == told.shard))
        .flat_map(|told| &told.slots)
    {
        // A slot seldom begins with a column: its requests are spread over its seconds.
        let length_s = age_s.clamp(1, SLOT_S);
        for second in age_s.saturating_sub(length_s)..age_s.max(1) {
            if let Some(rate) = rates.iter_mut().nth_back((second / step_s) as usize) {
                // The oldest column may be shorter than the others.
                let column_s = step_s.min(last_s - second / step_s * step_s);
                *rate += requests as f64 / f64::from(length_s * column_s);
            }
        }
    }
    rates
}

fn svg(rows: &[Row<'_>], peak: f64, legend: &str) -> String {
    const LABEL: f64 = 380.0;
    const MAP: f64 = 720.0;
    const ROW: usize = 18;
    let escaped = |text: &str| {
        cell(text)
            .replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
            .replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}")
    };
    let (width, height) = (LABEL + MAP + 10.0, (rows.len() + 2) * ROW);
    let mut text = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" font-family=\"monospace\" font-size=\"12\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n<text x=\"4\" y=\"{}\">{}</text>\n",
        height - 8,
        escaped(legend)
    );
    for (at, row) in rows.iter().enumerate() {
        let (y, step) = (at * ROW + 4, MAP / row.rates.len() as f64);
        let _ = writeln!(
            text,
            "<text x=\"4\" y=\"{}\">{} {}</text>",
            y + 13,
            row.name(),
            escaped(&row.keys())
        );
        for (column, rate) in row.rates.iter().enumerate() {
            let (x, opacity) = (LABEL + step * column as f64, 0.04 + 0.96 * depth(*rate, peak));
            let _ = writeln!(
                text,
                "<rect x=\"{x:.1}\" y=\"{y}\" width=\"{step:.1}\" height=\"{}\" fill=\"#b3200e\" fill-opacity=\"{opacity:.2}\"><title>{} req/s</title></rect>",
                ROW - 1,
                per_second(*rate).0
            );
        }
    }
    text + "</svg>\n"
}
