//! Principals that operators have made, and certificates that are in use.
use serde::{Deserialize, Serialize};

use crate::error::{Code, WireError};
use crate::id::KeyHash;
use crate::principal::{Principal, Role};

/// Most users, removed ones included: their names are never given to another user. Unit: users.
pub const USERS_MAX: usize = 1_000;
/// Longest name of a user. Unit: bytes.
pub const USER_NAME_BYTES_MAX: usize = 40;
/// Most certificates in one node's answer. Unit: certificates.
pub const CERTIFICATES_TOLD_MAX: usize = 256;

/// A principal as the directory records it. What it may do is decided here, not by what a certificate says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// Its name.
    pub name: String,
    /// The most that its certificates give it.
    pub role: Role,
    /// Who made it.
    pub by: String,
    /// When, by the directory's wall clock. Unit: ms since 1970.
    pub made_ms: u64,
    /// It gets no certificate any more; since when. Unit: ms since 1970.
    pub removed_ms: Option<u64>,
}

/// Whether a user may be called so: a name that is no part of another one's in a certificate.
pub fn is_user_name(name: &str) -> bool {
    let fine = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    (1..=USER_NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(fine)
        && !name.starts_with('-')
        && !name.ends_with('-')
}

/// Whom a certificate is made for, and as what: the caller itself, with the role that it has at most, or a user, on an
/// admin's word. `record` is what the directory holds under that name.
pub fn may_certify(caller: &Principal, user: Option<&str>, record: Option<&User>) -> Result<(String, Role), WireError> {
    let refused = |code, text: String| Err(WireError::new(code, format!("{text}; nothing was changed")));
    if !matches!(caller.role, Role::Viewer | Role::Writer | Role::Admin) {
        return refused(
            Code::Forbidden,
            "certificates are for clients, and a client asks for them".to_owned(),
        );
    }
    let name = user.unwrap_or(&caller.name);
    if let Some(record) = record.filter(|record| record.removed_ms.is_some()) {
        return refused(Code::Forbidden, format!("user {} was removed", record.name));
    }
    match (user, record) {
        (Some(_), _) if caller.role < Role::Admin => {
            let text = format!("certificates for others take role admin; `{}` has less", caller.name);
            refused(Code::Forbidden, text)
        }
        (Some(name), None) => refused(
            Code::NoSuchUser,
            format!("there is no user {name}: isxctl user create {name} --role viewer"),
        ),
        (Some(_), Some(record)) => Ok((name.to_owned(), record.role)),
        // A role never rises by a renewal, and the record takes from it what it has more.
        (None, record) => Ok((name.to_owned(), record.map_or(caller.role, |r| r.role.min(caller.role)))),
    }
}

/// Whose certificate it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CertificateUse {
    /// The cluster's authority.
    Authority,
    /// The node that tells of it.
    Node,
    /// Of a client that has been connected.
    Client,
}

/// A certificate in use, as a node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateView {
    /// Whose it is.
    pub of: CertificateUse,
    /// Whom it names.
    pub subject: String,
    /// What it gives its holder.
    pub role: Role,
    /// Its key.
    pub key: KeyHash,
    /// Not before. Unit: ms since 1970.
    pub begins_ms: u64,
    /// Not after. Unit: ms since 1970.
    pub ends_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every role asks for itself and for others, with every record: a non-admin gets nothing for others, no principal gets
    /// more than it has for itself, no role is above what the record says, and a removed user gets nothing at all.
    #[test]
    fn what_a_role_may_ask_a_certificate_for() {
        let user = |role, removed_ms| User {
            name: "ada".to_owned(),
            role,
            by: "operator".to_owned(),
            made_ms: 1,
            removed_ms,
        };
        let roles = [Role::Viewer, Role::Writer, Role::Admin];
        let mut records = vec![None];
        for role in roles {
            records.push(Some(user(role, None)));
            records.push(Some(user(role, Some(5))));
        }
        let mut given = 0;
        for role in Role::ALL {
            for wanted in [None, Some("ada")] {
                for record in &records {
                    let caller = Principal {
                        name: "ada".to_owned(),
                        role,
                        from: None,
                    };
                    let Ok((name, as_role)) = may_certify(&caller, wanted, record.as_ref()) else {
                        continue;
                    };
                    given += 1;
                    assert_eq!(name, "ada");
                    assert!(
                        roles.contains(&as_role) && roles.contains(&role),
                        "{role:?} got {as_role:?}"
                    );
                    assert!(
                        record
                            .as_ref()
                            .is_none_or(|r| r.removed_ms.is_none() && as_role <= r.role)
                    );
                    match wanted {
                        Some(_) => assert!(role == Role::Admin && record.is_some()),
                        None => assert!(as_role <= role, "{role:?} became {as_role:?}"),
                    }
                }
            }
        }
        // For itself: three roles, with no record or one of three. For others: an admin, with one of three.
        assert_eq!(given, 3 * 4 + 3);
    }
}
