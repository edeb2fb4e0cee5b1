//! Users: principals with a role.
use clap::{Subcommand, ValueEnum};

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::link::{ask, unexpected};
use crate::render::shell::command;
use crate::render::table::Listing;
use crate::render::text::timestamp;
use isx_client::Client;
use isx_protocol::id::RequestId;
use isx_protocol::message::Role;
use isx_protocol::operator::{Order, Question, Told};
use isx_protocol::request::{Request, Response};
use isx_protocol::user::User;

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
    },
    /// List users
    List,
    /// Remove a user permanently; existing certificates stay valid until they expire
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

pub(crate) async fn run(env: &Environment, command: UserCommand) -> Ended {
    let client = env.connect().await?;
    let users = match &command {
        UserCommand::List => told(&client, Request::Question(Question::Users { name: None })).await?,
        UserCommand::Create { name, role } => {
            let (name, role) = (name.clone(), (*role).into());
            order(&client, Order::CreateUser { name, role }).await?
        }
        UserCommand::Remove { name } => remove(env, &client, name).await?,
    };
    client.close().await;
    let listing = Listing::new("isx.user.list/1")
        .column("NAME", "name", |user: &User| user.name.clone())
        .column("ROLE", "role", |user| word(user.role))
        .column("BY", "by", |user| user.by.clone())
        .column("MADE", "made", |user| timestamp(user.made_ms))
        .column("REMOVED", "removed", |user| user.removed_ms.map(timestamp))
        .with(users);
    let ended = env.print_listing(&listing)?;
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

/// A name is never given again, so its removal can't be undone.
async fn remove(env: &Environment, client: &Client, name: &str) -> Result<Vec<User>, CtlError> {
    let removal = || Order::RemoveUser { name: name.to_owned() };
    // Do not ask for consent if the user does not exist.
    let tried = order(client, removal()).await?;
    if env.global.dry_run {
        return Ok(tried);
    }
    let is_own = env.own_name()?.as_deref() == Some(name);
    let own = if is_own {
        "; this is you, and you can't renew your certificate then"
    } else {
        ""
    };
    env.type_name(&format!("remove user {name} for good{own}"), name)?;
    let removed = order(client, removal()).await?;
    if is_own {
        env.say("warning: you have removed yourself: your certificate works until it ends, and can't be renewed");
    }
    Ok(removed)
}

async fn order(client: &Client, order: Order) -> Result<Vec<User>, CtlError> {
    let id = RequestId::random();
    told(client, Request::Order { order, id }).await
}

async fn told(client: &Client, request: Request) -> Result<Vec<User>, CtlError> {
    match ask(client, request).await? {
        Response::Told(told) => match *told {
            Told::Users(users) => Ok(users),
            _ => Err(unexpected()),
        },
        _ => Err(unexpected()),
    }
}
