//! `isxctl health`: findings, each with a code that stays, and what to do about it.
pub(crate) mod findings;

pub(crate) use isx_health::findings::{handlers, hosts, nodes, raise_quota, rules};

use std::time::Duration;

use clap::Args;

use crate::args::within;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::{Cluster, ask};
use crate::operation::watch::under_way;
use crate::render::advice::{AS_WAITS, codes};
use crate::render::shell::command;
use crate::render::table::Format;
use crate::render::text::span;
use findings::{Finding, Severity};
use isx_protocol::id::RequestId;
use isx_protocol::operator::Order;
use isx_protocol::request::Request;
use isx_protocol::units::MUTE;

/// Which findings are shown, or count.
#[derive(Debug, Clone, Args)]
pub struct HealthArgs {
    /// Explain this finding code and show only its findings
    code: Option<String>,
    /// Exit with 11 if health is WARN, or 12 if it is CRITICAL
    #[arg(long)]
    exit_code: bool,
    /// Mute a finding code for all operators; it stays listed but does not affect health
    #[arg(long, value_name = "CODE", requires = "span", conflicts_with_all = ["code", "unmute"])]
    mute: Option<String>,
    /// How long to mute, at most 30d
    #[arg(long = "for", value_name = "SPAN", value_parser = within(MUTE), requires = "mute")]
    span: Option<Duration>,
    /// Unmute a finding code
    #[arg(long, value_name = "CODE", conflicts_with = "code")]
    unmute: Option<String>,
}

impl HealthArgs {
    /// Whether it changes which findings count.
    pub(crate) fn is_change(&self) -> bool {
        self.mute.is_some() || self.unmute.is_some()
    }
}

fn find_code(text: &str) -> Result<&'static (&'static str, &'static str), CtlError> {
    let renamed = AS_WAITS.iter().find(|(_, wait)| wait.word().eq_ignore_ascii_case(text));
    let text = renamed.map_or(text, |(code, _)| code);
    let found = codes().iter().find(|(code, _)| code.eq_ignore_ascii_case(text));
    found.ok_or_else(|| {
        let known: Vec<&str> = codes().iter().map(|(code, _)| *code).collect();
        CtlError::new(
            exit::NOT_FOUND,
            format!("there is no finding {text}; there are {}", known.join(", ")),
        )
    })
}

async fn mute(env: &Environment, code: &str, length: Option<Duration>) -> Ended {
    let (code, _) = find_code(code)?;
    let for_ms = length.map_or(0, |length| length.as_millis() as u64);
    let order = Order::Mute {
        code: (*code).to_owned(),
        for_ms,
    };
    let client = env.connect().await?;
    let muted = client.map().await?.policy.muted.remove(*code);
    ask(
        &client,
        Request::Order {
            order,
            id: RequestId::random(),
            dry_run: false,
        },
    )
    .await?;
    client.close().await;
    env.print(&match for_ms {
        0 if muted.is_none() => format!("{code} counts; it was not muted\n"),
        0 => format!("{code} counts again\n"),
        _ => format!(
            "{code} is muted for {}\n{}\n",
            span(for_ms),
            command!("next  isxctl health --unmute {}", code)
        ),
    })
}

pub(crate) async fn run(env: &Environment, args: HealthArgs) -> Ended {
    if let Some(code) = args.mute.or(args.unmute) {
        return mute(env, &code, args.span).await;
    }
    let wanted = args.code.as_deref().map(find_code).transpose()?;
    let (cluster, work) = tokio::join!(Cluster::ask_with_handlers(env), under_way(env));
    let cluster = cluster?;
    let findings = findings::findings(&env.global.typed, &cluster, work.as_deref());
    let worst = findings.iter().map(|finding| finding.severity).max();
    let shown = |finding: &&Finding| wanted.is_none_or(|(code, _)| finding.code == *code);
    let mut listing = findings::listing().with(findings.iter().filter(shown));
    listing.about = cluster.envelope();
    listing.about.push(("health", Severity::word(worst).into()));
    if let Some((code, text)) = wanted {
        env.say(&format!("{code}: {text}"));
    }
    match env.format() {
        Format::Table | Format::Wide if listing.is_empty() => match wanted {
            Some((code, _)) => env.print(&format!("no {code}\n"))?,
            None => {
                let (answered, all) = (cluster.answered.len(), cluster.members());
                env.print(&format!("OK   nothing found   {answered} of {all} nodes answered\n"))?
            }
        },
        _ => env.print_listing(&listing)?,
    };
    Ok(if args.exit_code {
        findings::exit_code(worst)
    } else {
        exit::OK
    })
}
