//! Tokens for hosts that join and for callers over HTTP, as the directory keeps them.
//!
//! The secret is made where the operator is and shown by the host; the directory keeps its hash. So neither the
//! directory's rows nor its log let any host in.
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::id::{ParseIdError, base32};
use crate::member::check_label;
use crate::principal::Role;
use crate::units::TOKEN_TTL;

/// Hosts that one token lets in at most. Unit: hosts.
pub const TOKEN_USES_MAX: u32 = 1_000;
/// Tokens that the directory keeps at most; about 300 bytes each. Unit: tokens.
pub const TOKENS_MAX: usize = 256;

/// SHA-256 of a token.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TokenHash(pub [u8; 32]);

impl TokenHash {
    /// What people call the token.
    pub fn id(&self) -> TokenId {
        TokenId(*self.0.first_chunk().expect("32 bytes"))
    }
}

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenHash({})", self.id())
    }
}

/// Names a token, and is no secret: the beginning of its hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TokenId(pub [u8; 5]);

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("t-{}", base32().encode(&self.0)))
    }
}

impl FromStr for TokenId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let decoded = text
            .strip_prefix("t-")
            .and_then(|rest| base32().decode(rest.as_bytes()).ok());
        decoded
            .and_then(|bytes| bytes.try_into().ok())
            .map(Self)
            .ok_or_else(|| ParseIdError {
                text: text.to_owned(),
                expected: "a token's id such as `t-3f5k9b2m`; `isxctl token list` shows them",
            })
    }
}

/// What a token allows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allowed {
    /// Hosts that it lets in.
    pub uses: u32,
    /// The only name that its host may take; `None`: any.
    pub name: Option<String>,
    /// The only zone that its hosts may be in; `None`: any.
    pub zone: Option<String>,
    /// Whether an operator has to let each host in besides.
    pub needs_approval: bool,
}

impl Allowed {
    /// Why this can't be a token's.
    pub fn check(&self) -> Result<(), String> {
        if !(1..=TOKEN_USES_MAX).contains(&self.uses) {
            return Err(format!("a token has 1 to {TOKEN_USES_MAX} uses, not {}", self.uses));
        }
        if self.uses > 1 && self.name.is_some() {
            return Err("a token for one name has one use".to_owned());
        }
        let mut labels = [&self.name, &self.zone].into_iter().flatten();
        labels.try_for_each(|text| check_label(text))
    }
}

/// A token to be made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewToken {
    /// Of the secret.
    pub hash: TokenHash,
    /// How long it is valid. Unit: s.
    pub ttl_s: u64,
    /// What it allows.
    pub allowed: Allowed,
}

impl NewToken {
    /// Why it can't be made.
    pub fn check(&self) -> Result<(), String> {
        let ttl = TOKEN_TTL.check(self.ttl_s.saturating_mul(1_000));
        ttl.map_err(|why| format!("ttl: {why}"))?;
        self.allowed.check()
    }
}

/// A bearer token for HTTP. It travels with the map under its hash, so that each node judges callers without a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedHttpToken", into = "EncodedHttpToken")]
pub struct HttpToken {
    /// Viewer, writer or admin.
    pub role: Role,
    /// Who made it.
    pub by: String,
    /// The user that it acts as. Without one, the token is a principal of its own.
    pub user: Option<String>,
    /// When, by the clock of the directory's leader. Unit: ms since 1970.
    pub made_ms: u64,
    /// When it ends. Unit: ms since 1970.
    pub ends_ms: u64,
}

/// Separates creator and user in an attribution. No name has a space.
const FOR_USER: &str = " for ";

impl HttpToken {
    /// The user whose removal ends it: the one that it acts for, or else its creator.
    pub fn owner(&self) -> &str {
        self.user().unwrap_or(&self.by)
    }

    /// Who made it and for which user, as one text: `ada for shop`.
    pub fn attribution(&self) -> String {
        self.user
            .as_ref()
            .map_or_else(|| self.by.clone(), |user| format!("{}{FOR_USER}{user}", self.by))
    }

    /// The user that it acts as.
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }
}

/// The stored and sent form of [`HttpToken`], whose `by` is the attribution.
#[derive(Serialize, Deserialize)]
#[serde(rename = "HttpToken")]
struct EncodedHttpToken {
    role: Role,
    by: String,
    made_ms: u64,
    ends_ms: u64,
}

impl From<HttpToken> for EncodedHttpToken {
    fn from(token: HttpToken) -> Self {
        Self {
            role: token.role,
            by: token.attribution(),
            made_ms: token.made_ms,
            ends_ms: token.ends_ms,
        }
    }
}

impl From<EncodedHttpToken> for HttpToken {
    fn from(token: EncodedHttpToken) -> Self {
        let (by, user) = token.by.split_once(FOR_USER).unzip();
        Self {
            role: token.role,
            by: by.unwrap_or(&token.by).to_owned(),
            user: user.map(str::to_owned),
            made_ms: token.made_ms,
            ends_ms: token.ends_ms,
        }
    }
}

/// A token as the directory keeps it, and as operators see it: without its hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenView {
    /// Its name.
    pub id: TokenId,
    /// What it allows; `uses` is what is left.
    pub allowed: Allowed,
    /// Who made it: the name in a certificate.
    pub by: String,
    /// When, by the clock of the directory's leader. Unit: ms since 1970.
    pub made_ms: u64,
    /// When it ends, by the same clock. Unit: ms since 1970.
    pub ends_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_print_and_parse() {
        let id = TokenHash([7; 32]).id();
        assert_eq!(id.to_string().parse(), Ok(id));
        assert!("t-".parse::<TokenId>().is_err() && "7".parse::<TokenId>().is_err());
    }

    #[test]
    fn a_tokens_user_is_stored_in_its_attribution() {
        for (text, user) in [("ada", None), ("ada for shop", Some("shop"))] {
            let bytes = crate::codec::encode(&(Role::Writer, text, 1u64, 2u64));
            let token: HttpToken = crate::codec::decode(&bytes).unwrap();
            assert_eq!((&*token.by, token.user()), ("ada", user));
            assert_eq!(crate::codec::encode(&token), bytes);
        }
    }

    #[test]
    fn what_can_not_be_a_token_is_refused() {
        let fine = NewToken {
            hash: TokenHash([7; 32]),
            ttl_s: TOKEN_TTL.most_ms / 1_000,
            allowed: Allowed {
                uses: 1,
                name: Some("n4".to_owned()),
                zone: Some("b".to_owned()),
                needs_approval: true,
            },
        };
        assert_eq!(fine.check(), Ok(()));
        for ttl_s in [0, TOKEN_TTL.most_ms / 1_000 + 1, u64::MAX] {
            assert!(NewToken { ttl_s, ..fine.clone() }.check().is_err(), "{ttl_s}");
        }
        let allowed = |change: &dyn Fn(&mut Allowed)| {
            let mut new = fine.clone();
            change(&mut new.allowed);
            new.check()
        };
        assert!(allowed(&|a| a.uses = 0).is_err());
        assert!(allowed(&|a| a.uses = 2).is_err(), "two hosts of one name");
        assert!(allowed(&|a| (a.uses, a.name) = (TOKEN_USES_MAX + 1, None)).is_err());
        assert!(allowed(&|a| a.name = Some(String::new())).is_err());
        assert!(allowed(&|a| a.zone = Some("a b".to_owned())).is_err());
    }
}
