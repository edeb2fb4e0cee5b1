//! Certificates: what is in use until when, and new ones. A private key is made where it is used and never leaves there: a node signs a
//! request for it.
mod issue;
mod revoke;
mod rotate;
mod status;
pub(crate) mod trust;

pub(super) use self::issue::authority;

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;

use crate::args::within;
use crate::environment::{Ended, Environment};
use issue::{IssueAdmin, IssueNode, issue, issue_admin, issue_node, renew};
use isx_security::lives::LIFE;
use status::status;

/// Verbs on certificates.
#[derive(Debug, Clone, Subcommand)]
pub enum CertCommand {
    /// List the certificates of the nodes, the CA, recent clients and this context
    Status,
    /// Generate a key and request a user certificate; writes NAME.key, NAME.pem and ca.pem
    #[command(
        before_help = "Examples:\n  isxctl user create ada --role writer\n  isxctl cert issue ada --out ./ada --ttl 720h"
    )]
    Issue {
        /// User name, from `isxctl user create`
        name: String,
        /// Output directory
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// Certificate lifetime, capped by the signing node's configuration
        #[arg(long, value_parser = within(LIFE), value_name = "SPAN")]
        ttl: Option<Duration>,
    },
    /// Renew this context's certificate in place, keeping its key
    Renew {
        /// Renew only after two thirds of the lifetime, or for a new CA; for scheduled jobs
        #[arg(long)]
        if_due: bool,
    },
    /// Issue a node certificate offline with the CA key, to replace an expired one
    IssueNode(IssueNode),
    /// Issue an admin key and certificate offline with the CA key, to regain access
    #[command(
        before_help = "Examples:\n  isxctl cert issue-admin operator --ca ca.pem --ca-key ca.key --out ./operator"
    )]
    IssueAdmin(IssueAdmin),
    /// Revoke a client certificate and all its renewals
    #[command(before_help = "Examples:\n  isxctl cert revoke ./ada/ada.pem\n  isxctl cert revoke 3f5k9b2mq7xa")]
    Revoke {
        /// Certificate file, or its KEY from `isxctl cert status` or `isxctl audit`
        #[arg(value_name = "KEY|FILE")]
        key: String,
        /// Revoke a KEY although no running node has seen it
        #[arg(long)]
        unseen: bool,
    },
    /// Replace the cluster's CA without downtime, in two steps
    #[command(before_help = "Examples:\n  isxctl cert rotate-ca --out ./new-ca\n  isxctl cert rotate-ca --finish")]
    RotateCa(rotate::RotateCa),
}

pub(crate) async fn run(env: &Environment, command: CertCommand) -> Ended {
    match command {
        CertCommand::Status => status(env).await,
        CertCommand::Issue { name, out, ttl } => issue(env, &name, &out, ttl).await,
        CertCommand::Revoke { key, unseen } => revoke::revoke(env, &key, unseen).await,
        CertCommand::RotateCa(args) => rotate::rotate(env, args).await,
        CertCommand::Renew { if_due } => renew(env, if_due).await,
        CertCommand::IssueNode(wanted) => issue_node(env, &wanted),
        CertCommand::IssueAdmin(wanted) => issue_admin(env, &wanted),
    }
}
