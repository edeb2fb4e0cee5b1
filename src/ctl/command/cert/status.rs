//! `cert status`: every certificate in use.
use std::collections::BTreeMap;

use crate::command::user::word;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::link::why;
use crate::link::{NODE_LIMIT, access};
use crate::render::table::Listing;
use crate::render::text::{now_ms, timestamp};
use isx_client::Client;
use isx_protocol::access_list::key_id;
use isx_protocol::ask;
use isx_protocol::user::{CertificateUse, CertificateView};
use isx_security::files::read_credentials;
use isx_security::lives::{Validity, span_text};
use isx_security::tls::{CertificateFacts, facts};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// One line of the status.
struct Line {
    what: String,
    subject: String,
    role: String,
    facts: CertificateFacts,
    renews: &'static str,
    is_revoked: bool,
}

impl Line {
    fn state(&self) -> &'static str {
        let validity = &self.facts.validity;
        match validity.left_ms(now_ms()) {
            _ if self.is_revoked => "revoked",
            0 => "ended",
            _ if now_ms() >= validity.warn_from_ms() => "ends soon",
            _ => "good",
        }
    }
}

/// The certificates that the nodes report, and a line for each node that does not answer.
pub(super) async fn in_use(client: &Client) -> Result<(Vec<CertificateView>, Vec<String>), CtlError> {
    let mut all = Vec::new();
    let mut silent = Vec::new();
    let mut asked = JoinSet::new();
    let nodes = client.cached_map().nodes.into_iter();
    for node in nodes.filter(|node| node.membership.is_member()) {
        let client = client.clone();
        asked.spawn(async move { (client.ask(node.id, ask::certificates()).await, node) });
    }
    for (answer, node) in asked.join_all().await {
        match answer {
            Ok(views) => all.extend(views),
            Err(error) => silent.push(format!("{} does not answer: {}", node.name, why(error))),
        }
    }
    silent.sort();
    Ok((all, silent))
}

pub(crate) async fn status(env: &Environment) -> Ended {
    let (_, identity) = env.context(None)?;
    let client = env.connect().await?;
    let mut lines: BTreeMap<(u8, String, [u8; 32]), Line> = BTreeMap::new();
    let ((views, silent), list) = tokio::try_join!(in_use(&client), async {
        Ok(timeout(4 * NODE_LIMIT, access::list(&client)).await)
    })?;
    views.into_iter().for_each(|view| add(&mut lines, view));
    match list {
        Ok(Ok(list)) => lines
            .values_mut()
            .filter(|line| line.what == "client")
            .for_each(|line| line.is_revoked = list.admit(&line.subject, Some(&line.facts.key_hash)).is_err()),
        _ => env.say("the directory did not answer, so revocations are not shown"),
    }
    client.close().await;
    if let Ok(own) = read_credentials(&identity.certificate)
        && let Ok(facts) = facts(&own)
    {
        let key = (3, facts.subject.clone(), facts.key_hash.0);
        let role = lines
            .get(&(2, facts.subject.clone(), facts.key_hash.0))
            .map(|line| line.role.clone());
        lines.insert(
            key,
            Line {
                what: "yours".to_owned(),
                subject: facts.subject.clone(),
                role: role.unwrap_or_else(|| "-".to_owned()),
                facts,
                renews: "isxctl cert renew",
                is_revoked: false,
            },
        );
    }
    let listing = Listing::new("isx.cert.status/1")
        .column("WHAT", "what", |line: &Line| line.what.clone())
        .column("SUBJECT", "subject", |line| line.subject.clone())
        .column("ROLE", "role", |line| line.role.clone())
        .column("KEY", "key", |line| key_id(&line.facts.key_hash))
        .column("NOT-BEFORE", "notBefore", |line| {
            timestamp(line.facts.validity.begins_ms)
        })
        .column("NOT-AFTER", "notAfter", |line| timestamp(line.facts.validity.ends_ms))
        .column("LEFT", "leftMs", |line| {
            let left_ms = line.facts.validity.left_ms(now_ms());
            (span_text(left_ms), left_ms)
        })
        .column("STATE", "state", Line::state)
        .next_step(|line| (line.state() != "good" && !line.is_revoked).then(|| line.renews.to_owned()))
        .with(lines.into_values());
    let ended = env.print_listing(&listing)?;
    silent.iter().for_each(|text| env.say(text));
    Ok(ended)
}

/// Several nodes know of one client: what ends last counts.
fn add(lines: &mut BTreeMap<(u8, String, [u8; 32]), Line>, view: CertificateView) {
    let (rank, what, renews) = match view.of {
        CertificateUse::Authority => (0, "authority", "isxctl cert rotate-ca --help"),
        CertificateUse::Node => (1, "node", "renews by itself; isxctl health says why not"),
        CertificateUse::Client => (2, "client", "isxctl cert renew, by its holder"),
    };
    let line = Line {
        what: what.to_owned(),
        subject: view.subject.clone(),
        role: if rank == 0 { "-".to_owned() } else { word(view.role) },
        facts: CertificateFacts {
            subject: view.subject.clone(),
            validity: Validity {
                begins_ms: view.begins_ms,
                ends_ms: view.ends_ms,
            },
            key_hash: view.key,
        },
        renews,
        is_revoked: false,
    };
    let known = lines.entry((rank, view.subject, view.key.0));
    let known = known.or_insert(line);
    if known.facts.validity.ends_ms < view.ends_ms {
        known.facts.validity = Validity {
            begins_ms: view.begins_ms,
            ends_ms: view.ends_ms,
        };
    }
}
