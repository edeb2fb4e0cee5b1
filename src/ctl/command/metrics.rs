//! What nodes measure, for people: the same figures that Prometheus reads.
use std::collections::BTreeMap;

use clap::Args;
use tokio::task::JoinSet;

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::table::Listing;
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::shard_map::NodeInfo;

/// Which figures.
#[derive(Debug, Clone, Args)]
pub struct MetricsArgs {
    /// Query only this node
    node: Option<String>,
    /// Show only metrics whose names contain this text
    #[arg(long = "match", value_name = "PART")]
    part: Option<String>,
    /// Print one node's metrics in the Prometheus text format
    #[arg(long, requires = "node", conflicts_with = "part")]
    text: bool,
}

/// One figure of one node.
#[derive(Debug, Clone, PartialEq)]
struct Figure {
    node: String,
    metric: String,
    labels: String,
    value: f64,
}

pub(crate) async fn run(env: &Environment, args: MetricsArgs) -> Ended {
    let client = env.connect().await?;
    let is_asked = |node: &NodeInfo| {
        let is_named = |name: &String| *name == node.name || *name == node.id.to_string();
        node.membership.is_member() && args.node.as_ref().is_none_or(is_named)
    };
    let nodes: Vec<NodeInfo> = client.cached_map().nodes.into_iter().filter(is_asked).collect();
    if let Some(name) = args.node.as_ref().filter(|_| nodes.is_empty()) {
        let text = format!("there is no node `{name}` in this cluster");
        return Err(CtlError::new(exit::NOT_FOUND, text).next("isxctl node list"));
    }
    let mut asked = JoinSet::new();
    for node in nodes {
        let client = client.clone();
        asked.spawn(async move { (told_by(&client, &node).await, node) });
    }
    let (mut figures, mut silent) = (Vec::new(), Vec::new());
    for (told, node) in asked.join_all().await {
        match told {
            Ok(text) if args.text => return env.print_document(&text),
            Ok(text) => figures.extend(read(&node.name, &text)),
            Err(error) => silent.push((node.name, error)),
        }
    }
    // The exit code must not depend on which timer fired last. A node that was reached tells the most.
    silent.sort_by_key(|(_, error)| error.exit != exit::UNREACHABLE);
    if figures.is_empty()
        && let Some((_, error)) = silent.pop()
    {
        return Err(error);
    }
    silent.sort_by(|one, other| one.0.cmp(&other.0));
    for (name, error) in silent {
        env.say(&format!("{name} does not answer: {}", error.message));
    }
    figures.sort_by(|one, other| one.node.cmp(&other.node));
    client.close().await;
    if let Some(part) = &args.part {
        figures.retain(|figure| figure.metric.contains(part.as_str()));
    }
    let listing = Listing::new("isx.metrics/1")
        .column("NODE", "node", |figure: &Figure| figure.node.clone())
        .column("METRIC", "metric", |figure| figure.metric.clone())
        .column("LABELS", "labels", |figure| figure.labels.clone())
        .column("VALUE", "value", |figure| (short(figure.value), figure.value))
        .with(figures);
    env.print_listing(&listing)
}

async fn told_by(client: &Client, node: &NodeInfo) -> Result<String, CtlError> {
    Ok(String::from_utf8_lossy(&client.ask(node.id, ask::metrics(false)).await?).into_owned())
}

/// The samples of a text. Of a histogram people see how many there were, their mean, and below what 99 of 100 stayed.
fn read(node: &str, text: &str) -> Vec<Figure> {
    let mut figures: Vec<Figure> = Vec::new();
    // Upper ends of buckets, and how many were below each.
    let mut buckets: BTreeMap<String, Vec<(f64, f64)>> = BTreeMap::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let Some((name, labels, value)) = sample(line) else {
            continue;
        };
        let is_shown = |part: &&&str| !part.starts_with("le=") && !part.ends_with("=\"\"");
        let shown: Vec<&str> = labels.iter().filter(is_shown).copied().collect();
        let labels_shown = shown.join(",").replace('"', "");
        let mut add = |metric: String, value: f64| {
            figures.push(Figure {
                node: node.to_owned(),
                metric,
                labels: labels_shown.clone(),
                value,
            });
        };
        if let Some(family) = name.strip_suffix("_bucket") {
            let end = labels
                .iter()
                .find_map(|part| part.strip_prefix("le=\"")?.strip_suffix('"')?.parse().ok());
            let of = buckets.entry(format!("{family}{labels_shown}")).or_default();
            of.push((end.unwrap_or(f64::INFINITY), value));
        } else if let Some(family) = name.strip_suffix("_sum") {
            let known = buckets.remove(&format!("{family}{labels_shown}")).unwrap_or_default();
            let count = known.last().map_or(0.0, |last| last.1);
            add(format!("{family}_count"), count);
            if count > 0.0 {
                add(format!("{family}_mean"), value / count);
                let p99 = known.iter().find(|(_, below)| *below >= count * 0.99);
                add(format!("{family}_p99"), p99.map_or(f64::INFINITY, |(end, _)| *end));
            }
        } else if !name.ends_with("_count") {
            add(name.to_owned(), value);
        }
    }
    figures
}

/// A number as people read it: whole, or with three digits that say something.
fn short(value: f64) -> String {
    if value.fract() == 0.0 || !value.is_finite() {
        return value.to_string();
    }
    let before = value.abs().log10().floor() as i32;
    let places = (2 - before).clamp(0, 9) as usize;
    format!("{value:.places$}")
}

/// Name, labels but that of the node, and value of a line. No label of isx holds a comma or a brace.
fn sample(line: &str) -> Option<(&str, Vec<&str>, f64)> {
    let (name, rest) = line.split_once('{')?;
    let (labels, value) = rest.rsplit_once("} ")?;
    let labels = labels.split(',').filter(|part| !part.starts_with("node="));
    Some((name, labels.collect(), value.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_has_three_digits_that_say_something() {
        let told = [
            0.0,
            7.0,
            61_693_943_808.0,
            0.000_095_333,
            0.5,
            1.23456,
            1234.5,
            f64::INFINITY,
        ]
        .map(short);
        assert_eq!(
            told,
            ["0", "7", "61693943808", "0.0000953", "0.500", "1.23", "1234", "inf"]
        );
    }

    #[test]
    fn a_histogram_is_told_in_three_lines() {
        let text = "# HELP x_seconds Y.\n# TYPE x_seconds histogram\n\
                    x_seconds_bucket{node=\"n1\",verb=\"get\",le=\"0.1\"} 99\n\
                    x_seconds_bucket{node=\"n1\",verb=\"get\",le=\"+Inf\"} 100\n\
                    x_seconds_sum{node=\"n1\",verb=\"get\"} 5\nx_seconds_count{node=\"n1\",verb=\"get\"} 100\n\
                    isx_entities{node=\"n1\"} 7\n";
        let told: Vec<String> = read("n1", text)
            .iter()
            .map(|figure| format!("{} {} {}", figure.metric, figure.labels, figure.value))
            .collect();
        assert_eq!(
            told,
            [
                "x_seconds_count verb=get 100",
                "x_seconds_mean verb=get 0.05",
                "x_seconds_p99 verb=get 0.1",
                "isx_entities  7"
            ]
        );
    }
}
