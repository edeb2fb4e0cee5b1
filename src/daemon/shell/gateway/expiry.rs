//! Warns of bearer tokens that clients use shortly before or after they expire. An unused token gets no warning.
use std::collections::BTreeMap;

use isx_protocol::token::{HttpToken, TOKENS_MAX, TokenHash};
use isx_protocol::units::instant_text;

/// An expired token is reported for so long after its last use, or only briefly if it has a successor. Unit: ms.
const EXPIRED_REPORTED_MS: u64 = 3_600_000;
const REPLACED_REPORTED_MS: u64 = 10_000;
/// The directory removes a token by its own clock. Unit: ms.
const CLOCK_MARGIN_MS: u64 = 2_000;

type Tokens = BTreeMap<TokenHash, HttpToken>;

#[derive(Default)]
pub(super) struct Expiry {
    /// Tokens that the directory has removed at their end.
    expired: Tokens,
    /// The last use of those tokens, and of tokens that end soon. Unit: ms since 1970.
    used_ms: BTreeMap<TokenHash, u64>,
}

fn life_ms(token: &HttpToken) -> u64 {
    token.ends_ms.saturating_sub(token.made_ms)
}

/// The last sixth of its life, so that a client that renews with a third left causes no warning.
pub(super) fn ends_soon(token: &HttpToken, now_ms: u64) -> bool {
    token.ends_ms.saturating_sub(now_ms) <= life_ms(token) / 6
}

fn describe(hash: &TokenHash, token: &HttpToken) -> (String, String) {
    let role = format!("{:?}", token.role).to_lowercase();
    let whose = token.user().map_or(role, |user| format!("user {user}"));
    (
        format!("{} ({whose})", hash.id()),
        instant_text(token.ends_ms / 1_000 * 1_000),
    )
}

impl Expiry {
    /// Keeps the tokens that have ended, and forgets those that were revoked.
    pub(super) fn learn(&mut self, old: &Tokens, new: &Tokens, now_ms: u64) {
        for (hash, token) in old.iter().filter(|(hash, _)| !new.contains_key(hash)) {
            if token.ends_ms <= now_ms + CLOCK_MARGIN_MS {
                self.expired.insert(*hash, token.clone());
            }
        }
        while self.expired.len() > TOKENS_MAX {
            let oldest = self.expired.iter().min_by_key(|(_, token)| token.ends_ms);
            oldest
                .map(|(&hash, _)| hash)
                .and_then(|hash| self.expired.remove(&hash));
        }
        self.used_ms
            .retain(|hash, _| new.contains_key(hash) || self.expired.contains_key(hash));
    }

    /// Records the use of a token that ends soon or is not listed. Returns the refusal of one that has expired.
    pub(super) fn used(&mut self, hash: TokenHash, listed: Option<&HttpToken>, now_ms: u64) -> Option<String> {
        let token = listed.or(self.expired.get(&hash))?;
        let ((name, ends), has_ended) = (describe(&hash, token), listed.is_none() || token.ends_ms <= now_ms);
        self.used_ms.insert(hash, now_ms);
        has_ended.then(|| format!("the token {name} has ended, at {ends}. Make a new one: isxctl token create --http"))
    }

    pub(super) fn findings(&self, listed: &Tokens, now_ms: u64) -> Vec<String> {
        let finding = |(hash, &used_ms): (&TokenHash, &u64)| {
            let token = listed.get(hash).or(self.expired.get(hash))?;
            let ((name, ends), unused_ms) = (describe(hash, token), now_ms.saturating_sub(used_ms));
            if now_ms < token.ends_ms {
                // That is 30 hours for a token of 30 days, so a nightly job counts.
                let is_in_use = unused_ms <= (life_ms(token) / 24).max(REPLACED_REPORTED_MS);
                return is_in_use.then(|| format!("TOKEN_EXPIRES {name} is in use, and expires at {ends}"));
            }
            let replaces =
                |new: &HttpToken| (new.user(), new.role) == (token.user(), token.role) && new.made_ms > token.ends_ms;
            let reported_ms = match listed.values().any(replaces) {
                true => REPLACED_REPORTED_MS,
                false => EXPIRED_REPORTED_MS,
            };
            (used_ms >= token.ends_ms && unused_ms <= reported_ms)
                .then(|| format!("TOKEN_EXPIRED {name} expired at {ends}, and a client has been refused with it"))
        };
        self.used_ms.iter().filter_map(finding).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::message::Role;

    const DAY_MS: u64 = 86_400_000;

    #[test]
    fn a_token_is_reported_only_while_its_end_affects_a_client() {
        let made = |day: u64| HttpToken {
            role: Role::Writer,
            by: "ada".to_owned(),
            user: Some("shop".to_owned()),
            made_ms: day * DAY_MS,
            ends_ms: (day + 30) * DAY_MS,
        };
        let (hash, token, mut expiry) = (TokenHash([1; 32]), made(0), Expiry::default());
        let (listed, none) = (Tokens::from([(hash, token.clone())]), Tokens::new());
        let codes = |expiry: &Expiry, listed, now_ms| {
            let findings = expiry.findings(listed, now_ms);
            String::from_iter(findings.iter().flat_map(|text| text.split(' ').next()))
        };
        assert!(!ends_soon(&token, 24 * DAY_MS) && ends_soon(&token, 25 * DAY_MS));
        assert_eq!(expiry.used(hash, Some(&token), 26 * DAY_MS), None);
        assert_eq!(codes(&expiry, &listed, 27 * DAY_MS), "TOKEN_EXPIRES");
        assert_eq!(codes(&expiry, &listed, 28 * DAY_MS), "");

        expiry.learn(&listed, &none, 30 * DAY_MS);
        assert_eq!(codes(&expiry, &none, 30 * DAY_MS), "");
        assert!(
            expiry
                .used(hash, None, 31 * DAY_MS)
                .unwrap()
                .contains("(user shop) has ended")
        );
        assert_eq!(codes(&expiry, &none, 31 * DAY_MS + 60_000), "TOKEN_EXPIRED");
        let successor = Tokens::from([(TokenHash([2; 32]), made(31))]);
        assert_eq!(codes(&expiry, &successor, 31 * DAY_MS + 60_000), "");
    }

    #[test]
    fn a_revoked_token_is_forgotten() {
        let token = HttpToken {
            role: Role::Viewer,
            by: "ada".to_owned(),
            user: None,
            made_ms: 0,
            ends_ms: 30 * DAY_MS,
        };
        let (hash, mut expiry) = (TokenHash([1; 32]), Expiry::default());
        expiry.used(hash, Some(&token), 29 * DAY_MS);
        expiry.learn(&Tokens::from([(hash, token)]), &Tokens::new(), 29 * DAY_MS);
        assert_eq!(expiry.used(hash, None, 31 * DAY_MS), None);
        assert!(expiry.findings(&Tokens::new(), 31 * DAY_MS).is_empty());
    }
}
