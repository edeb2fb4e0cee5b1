//! Users: principals with a role.
use clap::{Subcommand, ValueEnum};

use crate::command::token;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::link::access;
use crate::render::shell::command;
use crate::render::table::Listing;
use crate::render::text::timestamp;
use isx_client::Client;
use isx_protocol::access_list::{AccessChange, AccessList, Grant, UserScope};
use isx_protocol::ask;
use isx_protocol::message::Role;
use isx_protocol::operator::Order;
use isx_protocol::user::User;
use serde_json::Value;

/// Verbs on users.
#[derive(Debug, Clone, Subcommand)]
pub enum UserCommand {
    /// Create a user with a role; `isxctl cert issue` issues its certificates
    Create {
        /// User name: 1 to 40 characters from a-z, 0-9 and -; names cannot be reused
        name: String,
        /// Highest role that the user's certificates grant
        #[arg(long, value_enum)]
        role: UserRole,
        /// Limit the user to a service, or to its keys with a prefix (repeatable)
        #[arg(long, value_name = "SERVICE[/PREFIX]")]
        scope: Vec<Grant>,
    },
    /// Replace a user's scope, for all its certificates and tokens
    #[command(before_help = "Example:\n  isxctl user set shop --scope campaign --scope profile/eu-")]
    Set {
        /// User name
        name: String,
        /// Limit the user to a service, or to its keys with a prefix (repeatable)
        #[arg(long, value_name = "SERVICE[/PREFIX]", required_unless_present = "all_services")]
        scope: Vec<Grant>,
        /// Remove the limit
        #[arg(long, conflicts_with = "scope")]
        all_services: bool,
    },
    /// List users
    List,
    /// Remove a user permanently, and end its certificates, tokens and logins
    #[command(before_help = "Example:\n  isxctl user remove ada --confirm ada")]
    Remove {
        /// User name
        name: String,
    },
}

/// What a user may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum UserRole {
    /// Read entities and cluster state
    Viewer,
    /// Also write entities
    Writer,
    /// Also change the cluster
    Admin,
}

pub(crate) fn word(role: Role) -> String {
    format!("{role:?}").to_lowercase()
}

#[derive(Default)]
struct Outcome {
    users: Vec<User>,
    access: AccessList,
    /// The nodes that may not enforce the change yet.
    unconfirmed: Vec<String>,
    /// Commands that end what a removed user has created.
    follow_ups: Vec<String>,
}

pub(crate) async fn run(env: &Environment, command: UserCommand) -> Ended {
    let client = env.connect().await?;
    let mut outcome = match &command {
        UserCommand::List => Outcome {
            users: client.request(ask::users()).await?,
            access: access::list(&client).await?,
            ..Outcome::default()
        },
        UserCommand::Create { name, role, scope } => {
            create_or_set(env, &client, name, Some((*role).into()), scope).await?
        }
        UserCommand::Set { name, scope, .. } => create_or_set(env, &client, name, None, scope).await?,
        UserCommand::Remove { name } => remove(env, &client, name).await?,
    };
    client.close().await;
    let users = std::mem::take(&mut outcome.users);
    let mut listing = Listing::new("isx.user.list/1")
        .column("NAME", "name", |user: &User| user.name.clone())
        .column("ROLE", "role", |user| word(user.role))
        .column("BY", "by", |user| user.by.clone())
        .column("MADE", "made", |user| timestamp(user.made_ms))
        .column("REMOVED", "removed", |user| user.removed_ms.map(timestamp))
        .column("SCOPE", "scope", |user| match outcome.access.scopes.get(&user.name) {
            Some(scope) => (scope.to_string(), scope.grants().map(Grant::to_string).collect()),
            None => (
                if user.removed_ms.is_some() { "-" } else { "all" }.to_owned(),
                Value::Null,
            ),
        })
        .with(users);
    listing
        .about
        .extend((!outcome.unconfirmed.is_empty()).then(|| ("unconfirmed", outcome.unconfirmed.clone().into())));
    listing.next.clone_from(&outcome.follow_ups);
    let ended = env.print_listing(&listing)?;
    if !outcome.follow_ups.is_empty() {
        env.say_even_if_quiet(&format!(
            "warning: the users that it created, and its tokens for other users, stay valid. To end them:\n  {}",
            outcome.follow_ups.join("\n  ")
        ));
    }
    if let UserCommand::Create { name, .. } = &command {
        env.say(&command!("next  isxctl cert issue {} --out ./{}", name, name));
    }
    Ok(ended)
}

impl From<UserRole> for Role {
    fn from(role: UserRole) -> Self {
        match role {
            UserRole::Viewer => Role::Viewer,
            UserRole::Writer => Role::Writer,
            UserRole::Admin => Role::Admin,
        }
    }
}

/// Creates the user if a role is given.
async fn create_or_set(
    env: &Environment,
    client: &Client,
    user: &str,
    role: Option<Role>,
    grants: &[Grant],
) -> Result<Outcome, CtlError> {
    let (name, scope) = (
        user.to_owned(),
        (!grants.is_empty()).then(|| UserScope::from_iter(grants.iter().cloned())),
    );
    let change = match (role, scope.clone()) {
        (Some(role), None) => Order::CreateUser { name, role },
        (Some(role), Some(scope)) => Order::Access(AccessChange::CreateUser { name, role, scope }),
        (None, scope) => Order::Access(AccessChange::SetScope { name, scope }),
    };

    let mut outcome = Outcome {
        users: order(client, change).await?,
        access: access::list(client).await?,
        ..Outcome::default()
    };
    // Until a node has the list, it refuses a new user.
    outcome.unconfirmed = access::wait_for(env, client, &outcome.access).await;
    // A dry run has not changed the list.
    outcome.access.scopes = scope.map(|scope| (user.to_owned(), scope)).into_iter().collect();
    let services = client.cached_map().services;
    for grant in grants
        .iter()
        .filter(|grant| services.iter().all(|service| service.name != grant.service))
    {
        env.say(&format!("warning: there is no service `{}` yet", grant.service));
    }
    Ok(outcome)
}

/// A name is never given again, so its removal can't be undone.
async fn remove(env: &Environment, client: &Client, name: &str) -> Result<Outcome, CtlError> {
    let removal = || Order::RemoveUser { name: name.to_owned() };
    // Do not ask for consent if the user does not exist.
    let mut outcome = Outcome {
        users: order(client, removal()).await?,
        ..Outcome::default()
    };

    let users = client.request(ask::users()).await?;
    let created = users
        .iter()
        .filter(|user| user.by == name && user.name != name && user.removed_ms.is_none());
    outcome
        .follow_ups
        .extend(created.map(|user| command!("isxctl user remove {}", user.name)));
    let is_own = env.own_name()?.as_deref() == Some(name);
    if is_own {
        env.say_even_if_quiet("warning: this is you: you lose access");
    }
    if env.global.dry_run {
        return Ok(outcome);
    }
    env.type_name(&format!("remove user {name} for good"), name)?;
    outcome.users = order(client, removal()).await?;
    if !is_own {
        outcome.unconfirmed = access::wait_for(env, client, &access::list(client).await?).await;
        let tokens = token::created_by(client, name).await?;
        outcome
            .follow_ups
            .extend(tokens.iter().map(|token| command!("isxctl token revoke {}", token)));
    }
    Ok(outcome)
}

async fn order(client: &Client, order: Order) -> Result<Vec<User>, CtlError> {
    Ok(client.request(ask::change_user(order)).await?)
}
