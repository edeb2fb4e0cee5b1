//! `cert rotate-ca`: replaces the CA while the cluster serves.
//!
//! | After | Nodes trust | Clients renew from | Nodes renew from |
//! |---|---|---|---|
//! | `--out` | old, new | new | old |
//! | the first half of `--finish` | new, old | new | new |
//! | `--finish` | new | new | new |
//!
//! Each step reaches every node before the next begins. The nodes' files show how far a run came, so the same command continues it.
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::json;

use super::issue::{self, file_error};
use super::trust::{self, NodeTrust, clients_without, incoming, survey};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::ask;
use isx_client::Client;
use isx_protocol::id::RequestId;
use isx_protocol::level;
use isx_protocol::operator::Order;
use isx_protocol::request::Request;
use isx_protocol::trust::TrustStep;
use isx_security::bundle::TrustedCa;
use isx_security::ca::{Authority, write_certificate, write_key};
use isx_security::constraints::Permitted;

/// How long the nodes may take to get their new certificates.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_EVERY: Duration = Duration::from_millis(100);

/// One of the two steps of a rotation.
#[derive(Debug, Clone, Args)]
pub struct RotateCa {
    /// Start a rotation, and write the new ca.pem and ca.key to this directory
    #[arg(long, value_name = "DIR", required_unless_present_any = ["finish", "ca"])]
    out: Option<PathBuf>,
    /// Start a rotation to the existing ca.pem and ca.key in this directory, such as those of a standby's source
    #[arg(long, value_name = "DIR", conflicts_with_all = ["out", "permit", "finish", "lock_out"])]
    ca: Option<PathBuf>,
    /// Also let the new CA name hosts in this domain or network (repeatable)
    #[arg(long, value_name = "DOMAIN|CIDR", value_delimiter = ',')]
    permit: Vec<Permitted>,
    /// Move the nodes to the new CA, and stop trusting the old one
    #[arg(long, conflicts_with_all = ["out", "permit"])]
    finish: bool,
    /// Finish although some clients have not renewed; they lose access
    #[arg(long, conflicts_with = "out")]
    lock_out: bool,
}

pub(super) async fn rotate(env: &Environment, args: RotateCa) -> Ended {
    let client = env.connect().await?;
    // The steps have no dry run. This order changes nothing, and needs the same role and a directory that can sign.
    ask(
        &client,
        Request::Order {
            order: Order::Finalize { level: level::BASE },
            id: Default::default(),
            dry_run: true,
        },
    )
    .await?;
    let nodes = survey(&client).await?;
    match args.out.as_ref().or(args.ca.as_ref()) {
        Some(directory) => start(env, &client, &nodes, directory, &args).await,
        None => finish(env, &client, nodes, args.lock_out).await,
    }
}

async fn start(env: &Environment, client: &Client, nodes: &[NodeTrust], out: &Path, args: &RotateCa) -> Ended {
    let adopts = args.ca.is_some();
    let (certificate, key) = (out.join("ca.pem"), out.join("ca.key"));
    // Marks files that no node may have received. If none has, a repeated run starts over.
    let marker = out.join("unfinished");
    let is_unused = marker.exists() && nodes.iter().all(|node| node.trusted.len() == 1);
    let exists = adopts || (certificate.exists() || key.exists()) && !is_unused;
    let authority = if exists {
        issue::authority(&certificate, &key, None)?
    } else {
        create(nodes, args.permit.clone())?
    };
    let (old, new) = (&nodes[0].trusted[0], authority.certificate());
    if let Some(other) = incoming(nodes).filter(|other| other != new || other == old) {
        let text = format!("the rotation to `{}` has started already", other.subject);
        return Err(CtlError::new(exit::CONFLICT, text).next("isxctl cert rotate-ca --finish"));
    }
    // Nodes and clients tell the two CAs of a rotation apart by their subjects.
    if adopts && new.subject == old.subject {
        let text = match new == old {
            true => format!("`{}` holds this cluster's current CA", out.display()),
            false => format!(
                "both CAs are named `{}`; first complete a rotation with --out, which gives this cluster's CA another name",
                new.subject
            ),
        };
        return Err(CtlError::new(exit::REFUSED, text));
    }
    // An earlier CA, whose key may have leaked, must not return by accident.
    if exists && !adopts && !nodes.iter().any(|node| node.trusted.get(1) == Some(new)) {
        return Err(CtlError::new(
            exit::REFUSED,
            format!("`{}` holds a CA already; choose an empty directory", out.display()),
        ));
    }
    env.consent("start to replace the cluster's CA")?;
    if !env.changes_here() {
        return report(
            env,
            "started",
            new,
            &clients_without(nodes, new),
            "the nodes would also trust a new CA\n",
        );
    }
    if !exists {
        std::fs::create_dir_all(out).map_err(file_error)?;
        std::fs::write(&marker, "").map_err(file_error)?;
        [&key, &certificate]
            .into_iter()
            .filter(|path| path.exists())
            .try_for_each(std::fs::remove_file)
            .map_err(file_error)?;
        write_key(&key, &authority.key_pem()).map_err(file_error)?;
        write_certificate(&certificate, &(old.pem() + &new.pem())).map_err(file_error)?;
    }
    let nodes = converge(client, &[old, new], false).await?;
    if marker.exists() && !adopts {
        std::fs::remove_file(marker).map_err(file_error)?;
    }
    for signer in nodes.iter().filter(|node| node.is_signer()) {
        trust::send(
            client,
            &signer.node,
            TrustStep::AddKey {
                key: authority.key_pem(),
            },
        )
        .await?;
    }
    issue::renew_context(env, client).await?;
    let text = format!(
        "the nodes trust both CAs, and your certificate is renewed; keep {} in a safe place\n\
         clients with tokens need {}; each client with a certificate must now run `isxctl cert renew`\n\
         next  isxctl cert rotate-ca --finish\n",
        key.display(),
        certificate.display()
    );
    report(
        env,
        "started",
        new,
        &clients_without(&survey(client).await?, new),
        &text,
    )
}

fn create(nodes: &[NodeTrust], mut permitted: Vec<Permitted>) -> Result<Authority, CtlError> {
    let old = &nodes[0].trusted[0];
    permitted.extend(old.permitted.iter().cloned());
    permitted.extend(nodes.iter().filter_map(|node| Permitted::for_node(&node.node.address)));
    // The subject has the form `isx cluster NAME`, and must differ from the old one.
    let name = old.subject.split(' ').nth(2).unwrap_or("isx");
    Authority::create_for(
        &format!("{name:.40} {:08x}", (RequestId::random().0 >> 64) as u32),
        &permitted,
    )
    .map_err(file_error)
}

async fn finish(env: &Environment, client: &Client, nodes: Vec<NodeTrust>, may_lock_out: bool) -> Ended {
    let Some(new) = incoming(&nodes) else {
        // An interrupted start may have left a second CA, which has signed nothing.
        let current = &nodes[0].trusted[0];
        if nodes.iter().any(|node| node.trusted.len() > 1) {
            env.consent("remove the unused CA of an interrupted rotation")?;
            if env.changes_here() {
                converge(client, &[current], false).await?;
            }
        }
        return report(env, "none", current, &BTreeSet::new(), "no rotation is running\n");
    };
    if let Some(signer) = nodes
        .iter()
        .find(|node| node.is_signer() && !node.state.signs_with.contains(&new.subject))
    {
        let text = format!(
            "{} lacks the new CA's key: repeat the first step with the same --out or --ca",
            signer.node.name
        );
        return Err(CtlError::new(exit::REFUSED, text));
    }
    let locked_out = clients_without(&nodes, &new);
    if !locked_out.is_empty() && !may_lock_out {
        let text = format!(
            "these clients have not renewed and would lose access: {}",
            Vec::from_iter(locked_out).join(", ")
        );
        return Err(CtlError::new(exit::REFUSED, text)
            .next("isxctl cert renew   by each of them")
            .next(env.again(&[], &["--lock-out"])));
    }
    env.consent("stop trusting the old CA; a client without the new ca.pem can no longer connect")?;
    if !env.changes_here() {
        return report(env, "finished", &new, &locked_out, "the old CA would be retired\n");
    }
    issue::renew_context(env, client).await?;
    // A new client reads the renewed files immediately.
    let client = &env.connect().await?;
    if let Some(old) = nodes.iter().flat_map(|node| &node.trusted).find(|ca| **ca != new) {
        converge(client, &[&new, old], false).await?;
    }
    // While a signer has both keys, a repeated run can tell which CA is the new one.
    converge(client, &[&new], true).await?;
    issue::store_authorities(&env.context(None)?.1.ca, &new.pem())?;
    report(
        env,
        "finished",
        &new,
        &locked_out,
        &format!(
            "the nodes trust only `{}`; delete your copies of the old ca.key\nother clients trust the old CA until they run `isxctl cert renew --if-due` again\n",
            new.subject
        ),
    )
}

/// Returns once every member, including any that has joined meanwhile, trusts these CAs and has a certificate of the first.
async fn converge(client: &Client, trusted: &[&TrustedCa], signers_last: bool) -> Result<Vec<NodeTrust>, CtlError> {
    let began = Instant::now();
    loop {
        let mut nodes = survey(client).await?;
        if signers_last {
            nodes.reverse();
        }
        let is_behind = |node: &&NodeTrust| {
            !node.trusted.iter().eq(trusted.iter().copied()) || node.state.issuer != trusted[0].subject
        };
        let Some(behind) = nodes.iter().find(is_behind) else {
            return Ok(nodes);
        };
        if began.elapsed() > SWITCH_TIMEOUT {
            let text = format!(
                "{} has not replaced its certificate; its log has the reason. Then repeat this command",
                behind.node.name
            );
            return Err(CtlError::new(exit::TIME_LIMIT, text));
        }
        for node in &nodes {
            node.set(client, trusted).await?;
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

fn report(env: &Environment, phase: &str, ca: &TrustedCa, clients: &BTreeSet<String>, text: &str) -> Ended {
    let permitted = Vec::from_iter(ca.permitted.iter().map(Permitted::to_string));
    let document = json!({
        "schema": "isx.cert.rotate-ca/1", "phase": phase, "dryRun": env.global.dry_run, "ca": ca.subject, "permitted": permitted,
        "notRenewed": clients,
    });
    let lines: String = clients
        .iter()
        .map(|client| format!("not renewed: {client}\n"))
        .collect();
    env.print_either(&document, &(lines + text))
}
