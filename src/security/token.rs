//! The secret of a join token: made where the operator is, shown by the host that joins.
use ring::digest;

use isx_protocol::id::base32;
use isx_protocol::token::TokenHash;

/// How every token begins.
pub const TOKEN_PREFIX: &str = "isx1.";

/// A fresh token: 160 random bits.
///
/// # Panics
/// If the operating system has no randomness to give.
pub fn new_token() -> String {
    let mut secret = [0; SECRET_BYTES];
    getrandom::fill(&mut secret).expect("the operating system gives randomness");
    format!("{TOKEN_PREFIX}{}", base32().encode(&secret))
}

/// What the directory keeps of a token; `None` for a text that is none.
pub fn token_hash(token: &str) -> Option<TokenHash> {
    let secret = token.strip_prefix(TOKEN_PREFIX)?;
    let secret = base32()
        .decode(secret.as_bytes())
        .ok()
        .filter(|secret| secret.len() == SECRET_BYTES)?;
    let digest = digest::digest(&digest::SHA256, &secret);
    Some(TokenHash(digest.as_ref().try_into().expect("SHA-256 has 32 bytes")))
}

/// Too long to guess, even for an attacker who has all hashes. Unit: bytes.
const SECRET_BYTES: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_known_by_its_hash() {
        let (one, other) = (new_token(), new_token());
        assert_eq!(token_hash(&one), token_hash(&one.clone()));
        assert_ne!(token_hash(&one), token_hash(&other));
        assert!(token_hash(&one).is_some());
        for wrong in [
            "",
            "isx1.",
            "isx1.0",
            &one[1..],
            &one[..one.len() - 8],
            &format!("{one}00000000"),
        ] {
            assert_eq!(token_hash(wrong), None, "{wrong}");
        }
    }
}
