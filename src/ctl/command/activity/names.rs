//! Entities, pairs and messages as they are named on the command line.
use std::str::FromStr;

use clap::Args;

use isx_protocol::id::RequestId;
use isx_protocol::key;
use isx_protocol::key::Position;
use isx_protocol::schema::index;

/// An entity, as SERVICE/KEY.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Named {
    /// Its service.
    pub service: String,
    /// Its key.
    pub key: String,
}

impl FromStr for Named {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let (service, key) = text.split_once('/').ok_or("an entity is named SERVICE/KEY")?;
        let checked = match index::parts(service) {
            // An entry of an index has its pairs like an entity.
            Some((of, _)) => key::check_service(of).and_then(|()| key::check_key(key, index::ENTRY_KEY_BYTES_MAX)),
            None => key::check_service(service).and_then(|()| key::check_entity_key(key)),
        };
        checked.map_err(|error| error.to_string())?;
        Ok(Self {
            service: service.to_owned(),
            key: key.to_owned(),
        })
    }
}

impl Named {
    pub(crate) fn position(&self) -> Position {
        Position::new(&self.service, &self.key)
    }
}

/// What is done to what one entity sends another.
#[derive(Debug, Clone, Args)]
pub struct Act {
    /// Sender, as SERVICE/KEY
    pub entity: Named,
    /// Receiver, as SERVICE/KEY
    pub partner: Named,
    /// Reason to record with the change
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub because: String,
    /// Check the request without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Retry an earlier request under its id, without applying it twice
    #[arg(long, value_name = "ID")]
    pub request_id: Option<RequestId>,
}

/// A message of a pair: its number in the open session, or session and number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageName {
    /// The session, if it was named.
    pub session: Option<u64>,
    /// The number.
    pub number: u64,
}

impl std::str::FromStr for MessageName {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let read = |text: &str| {
            text.parse()
                .map_err(|_| "a message is named 41, or 1.41 with its session".to_owned())
        };
        match text.split_once('.') {
            Some((session, number)) => Ok(Self {
                session: Some(read(session)?),
                number: read(number)?,
            }),
            None => Ok(Self {
                session: None,
                number: read(text)?,
            }),
        }
    }
}

impl std::fmt::Display for MessageName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.session {
            Some(session) => write!(f, "{session}.{}", self.number),
            None => write!(f, "{}", self.number),
        }
    }
}

/// An entity, or all of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Side {
    /// One.
    Entity(Named),
    /// All.
    Service(String),
}

impl std::str::FromStr for Side {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains('/') {
            return text.parse().map(Side::Entity);
        }
        key::check_service(index::parts(text).map_or(text, |(of, _)| of)).map_err(|error| error.to_string())?;
        Ok(Side::Service(text.to_owned()))
    }
}

impl Side {
    pub(crate) fn is(&self, position: &Position) -> bool {
        match self {
            Side::Entity(entity) => entity.position() == *position,
            Side::Service(service) => position.parts().0 == service,
        }
    }
}
