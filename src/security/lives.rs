//! How long certificates live and when they are renewed. Pure functions of times, for machines whose clocks differ.
//!
//! ```text
//! not before      issued                       renewed            told of          not after
//!     |--tolerance--|------------ life ----------|-------------------|-----------------|
//!                   0                           2/3        end - min(30 days, life/3)  1
//! ```
use std::time::Duration;

use isx_protocol::units::SpanRange;

/// What is taken off a drawn life at most: certificates that were made together do not end together. Unit: parts of
/// the life.
pub const JITTER_PART: u64 = 16;
/// Certificates are valid from this long before they are made at most, so that a machine whose clock is behind accepts
/// them.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(3_600);
/// ... and at most this part of their life: what lives for minutes does not begin an hour before.
const TOLERANCE_PART: u64 = 10;
/// How long before its end a certificate that lives for long is told of. Unit: ms.
pub const WARN_MS: u64 = 30 * 86_400_000;
/// Shortest life that may be asked for: connections take seconds to be made. Unit: s.
pub const LIFE_S_MIN: u64 = 5;
/// Longest life of a node's or client's certificate: ten years. Unit: s.
pub const LIFE_S_MAX: u64 = 10 * 365 * 86_400;
/// Lives that may be asked for.
pub const LIFE: SpanRange = SpanRange::new(LIFE_S_MIN * 1_000, LIFE_S_MAX * 1_000);

/// How long the certificates that an authority signs live.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lives {
    /// A node's.
    pub node: Duration,
    /// A client's.
    pub client: Duration,
}

impl Default for Lives {
    /// Five and two years.
    fn default() -> Self {
        Self {
            node: Duration::from_secs(5 * 365 * 86_400),
            client: Duration::from_secs(2 * 365 * 86_400),
        }
    }
}

/// A life within its bounds, and up to a sixteenth shorter, as `chance` has it.
pub fn drawn(life: Duration, chance: u64) -> Duration {
    let life_ms = life.as_millis() as u64;
    let life_ms = life_ms.clamp(LIFE_S_MIN * 1_000, LIFE_S_MAX * 1_000);
    let off_most_ms = life_ms / JITTER_PART;
    Duration::from_millis(life_ms - chance % (off_most_ms + 1))
}

/// How long before it is made a certificate with this life is valid from.
pub fn tolerance(life: Duration) -> Duration {
    CLOCK_TOLERANCE.min(life / TOLERANCE_PART as u32)
}

/// When a certificate is valid, as it says itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// Not before. Unit: ms since 1970.
    pub begins_ms: u64,
    /// Not after. Unit: ms since 1970.
    pub ends_ms: u64,
}

impl Validity {
    /// Of a certificate that is made at `now_ms` to live for `life`.
    pub fn starting(now_ms: u64, life: Duration) -> Self {
        Self {
            begins_ms: now_ms - tolerance(life).as_millis() as u64,
            ends_ms: now_ms + life.as_millis() as u64,
        }
    }

    /// Of the certificate that replaces this one at `now_ms`: the same number of seconds, later. Certificates hold whole
    /// seconds, so a life that was read from one and given to [`Self::starting`] would drift with each renewal.
    pub fn renewed(&self, now_ms: u64) -> Self {
        let whole_ms = self.ends_ms - self.begins_ms;
        let begins_ms = (now_ms - (whole_ms - self.life_ms())) / 1_000 * 1_000;
        Self {
            begins_ms,
            ends_ms: begins_ms + whole_ms,
        }
    }

    /// About how long it lives from when it was made, without what was put before for clocks. Unit: ms.
    pub fn life_ms(&self) -> u64 {
        let whole_ms = self.ends_ms.saturating_sub(self.begins_ms);
        let before_ms = (whole_ms / (TOLERANCE_PART + 1)).min(CLOCK_TOLERANCE.as_millis() as u64);
        whole_ms - before_ms
    }

    /// When it is to be renewed: at two thirds of its life. Unit: ms since 1970.
    pub fn renew_at_ms(&self) -> u64 {
        self.ends_ms - self.life_ms() / 3
    }

    /// From when on its end is told of: a month before, or a third of its life. Unit: ms since 1970.
    pub fn warn_from_ms(&self) -> u64 {
        self.ends_ms - (self.life_ms() / 3).min(WARN_MS)
    }

    /// How long it is still valid. Unit: ms.
    pub fn left_ms(&self, now_ms: u64) -> u64 {
        self.ends_ms.saturating_sub(now_ms)
    }
}

/// The renewal of one certificate: when to ask for a new one, and what to tell while no signer gives it. All times are of
/// the wall clock, which may leap: nothing here waits longer than it would have without the leap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Renewal {
    validity: Validity,
    /// When the last attempt failed, and the pause after it. Unit: ms since 1970, ms.
    failed: Option<(u64, u64)>,
    /// Attempts that failed since the last certificate.
    failures: u32,
    /// Why the last of them did.
    why: String,
}

impl Renewal {
    /// Of the certificate with this validity.
    pub fn new(validity: Validity) -> Self {
        Self {
            validity,
            failed: None,
            failures: 0,
            why: String::new(),
        }
    }

    /// The certificate that is in use.
    pub fn validity(&self) -> Validity {
        self.validity
    }

    /// How long one signer's answer may take. Unit: ms.
    pub fn patience_ms(&self) -> u64 {
        (self.validity.life_ms() / 20).clamp(250, 10_000)
    }

    /// Whether it is time to request a new certificate.
    pub fn is_due(&self, now_ms: u64) -> bool {
        match self.failed {
            None => now_ms >= self.validity.renew_at_ms(),
            Some((since_ms, pause_ms)) => now_ms < since_ms || now_ms - since_ms >= pause_ms,
        }
    }

    /// No signer gave a certificate, or not one that can be used. The pause doubles, from a sixtieth of the life and a
    /// second to a thirtieth and ten minutes, whichever is less; half of it is drawn.
    pub fn failed(&mut self, now_ms: u64, why: String, chance: u64) {
        let life_ms = self.validity.life_ms();
        let most_ms = (life_ms / 30).clamp(100, 600_000);
        let first_ms = (life_ms / 60).clamp(50, 1_000);
        let pause_ms = (first_ms << self.failures.min(20)).min(most_ms);
        let pause_ms = pause_ms / 2 + chance % (pause_ms / 2 + 1);
        self.failures = self.failures.saturating_add(1);
        self.why = why;
        self.failed = Some((now_ms, pause_ms));
    }

    /// Another certificate is in use, however it came.
    pub fn renewed(&mut self, validity: Validity) {
        *self = Self::new(validity);
    }

    /// What is to be told, if anything: that no signer renews it, or that its end is near and no renewal was tried.
    pub fn finding(&self, now_ms: u64) -> Option<String> {
        let end = match self.validity.left_ms(now_ms) {
            0 => "its certificate has ended: nobody talks with this node".to_owned(),
            left_ms => {
                let left = span_text(left_ms);
                format!("its certificate ends in {left}; nobody talks with this node after that")
            }
        };
        if self.failures >= FAILURES_TOLD {
            let times = self.failures;
            return Some(format!("{end}. It was not renewed, {times} attempts: {}", self.why));
        }
        // What lives for less than three months is told of from the moment on at which it is renewed: not at once.
        let late_ms = self.validity.renew_at_ms() + self.validity.life_ms() / 12;
        (now_ms >= self.validity.warn_from_ms().max(late_ms)).then_some(end)
    }
}

/// A renewal that failed this often is told of. Once may be a signer that is just being restarted.
const FAILURES_TOLD: u32 = 2;

/// A time in one or two words: `29 d`, `5 h`, `12 min`, `40 s`.
pub fn span_text(ms: u64) -> String {
    match ms / 1_000 {
        s if s >= 2 * 86_400 => format!("{} d", s / 86_400),
        s if s >= 2 * 3_600 => format!("{} h", s / 3_600),
        s if s >= 120 => format!("{} min", s / 60),
        s => format!("{s} s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    #[test]
    fn certificates_made_together_do_not_end_together() {
        for life_s in [LIFE_S_MIN, 15, 180, 86_400, 5 * 365 * 86_400, LIFE_S_MAX] {
            let life = Duration::from_secs(life_s);
            let lives: Vec<Duration> = (0..64u64)
                .map(|n| drawn(life, n.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
                .collect();
            assert!(lives.iter().all(|l| *l <= life && *l >= life * 15 / 16), "{life_s}");
            let mut distinct = lives.clone();
            distinct.sort();
            distinct.dedup();
            assert!(distinct.len() > 32, "{life_s} s: {distinct:?}");
        }
        // What is out of bounds is brought back into them.
        assert!(drawn(Duration::ZERO, 7).as_secs() >= LIFE_S_MIN - 1);
        assert!(drawn(Duration::from_secs(u64::MAX / 2), 7).as_secs() <= LIFE_S_MAX);
    }

    #[test]
    fn a_certificate_is_renewed_at_two_thirds_of_its_life_however_short() {
        let now_ms = 1_800_000_000_000;
        for life_s in [5, 15, 180, 3_600, 36_000, 36_001, 86_400, 2 * 365 * 86_400] {
            let life = Duration::from_secs(life_s);
            let validity = Validity::starting(now_ms, life);
            let life_ms = life.as_millis() as u64;
            // Rounding, and no more: the tolerance for clocks does not count as life.
            assert!(validity.life_ms().abs_diff(life_ms) <= 2, "{life_s} s: {validity:?}");
            let after_ms = validity.renew_at_ms() - now_ms;
            assert!(
                after_ms.abs_diff(life_ms * 2 / 3) <= 3,
                "{life_s} s: renewed after {after_ms} ms"
            );
            assert!(validity.warn_from_ms() >= validity.renew_at_ms());
            assert_eq!(
                validity.ends_ms - validity.warn_from_ms(),
                (validity.life_ms() / 3).min(30 * DAY_MS)
            );
        }
    }

    #[test]
    fn a_renewed_certificate_lives_as_long_as_the_first_however_often() {
        // As a certificate says it: the first and the last second.
        let said = |validity: Validity| Validity {
            begins_ms: validity.begins_ms / 1_000 * 1_000,
            ends_ms: validity.ends_ms / 1_000 * 1_000 + 999,
        };
        for life_s in [LIFE_S_MIN, 60, 180, 3_600, 36_000, 2 * 365 * 86_400, LIFE_S_MAX] {
            let mut now_ms = 1_800_000_000_123;
            let first = said(Validity::starting(now_ms, Duration::from_secs(life_s)));
            let mut last = first;
            for _ in 0..1_000 {
                now_ms += 777;
                last = said(last.renewed(now_ms));
                assert_eq!(last.life_ms(), first.life_ms(), "{life_s} s");
                let left_ms = last.left_ms(now_ms);
                assert!(
                    left_ms.abs_diff(life_s * 1_000) <= 2_000,
                    "{life_s} s: {left_ms} ms are left"
                );
            }
        }
    }

    #[test]
    fn whoever_can_not_renew_goes_on_asking_and_says_so() {
        for life_s in [15, 180, 86_400, 5 * 365 * 86_400] {
            let start_ms = 1_800_000_000_000;
            let validity = Validity::starting(start_ms, Duration::from_secs(life_s));
            let mut renewal = Renewal::new(validity);
            let (mut now_ms, mut asked, mut told_ms, mut chance) = (start_ms, Vec::new(), None, 1u64);
            let step_ms = (life_s * 1_000 / 3_000).max(10);
            while now_ms < validity.ends_ms {
                chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                if renewal.is_due(now_ms) {
                    asked.push(now_ms);
                    renewal.failed(now_ms, "it holds no key".to_owned(), chance >> 33);
                }
                if told_ms.is_none() && renewal.finding(now_ms).is_some() {
                    told_ms = Some(now_ms);
                }
                now_ms += step_ms;
            }
            let first = asked[0] - start_ms;
            assert!(
                first.abs_diff(life_s * 1_000 * 2 / 3) <= step_ms,
                "{life_s} s: first asked after {first} ms"
            );
            assert!(asked.len() >= 10, "{life_s} s: asked {} times", asked.len());
            let told_ms = told_ms.expect("a finding");
            let left = (validity.ends_ms - told_ms) as f64 / (life_s * 1_000) as f64;
            assert!(left > 0.2, "{life_s} s: told with {left} of the life left");
            assert!(renewal.finding(now_ms).expect("told").contains("has ended"));
        }
    }

    #[test]
    fn a_renewed_certificate_begins_anew_and_nothing_is_told() {
        let start_ms = 1_800_000_000_000;
        let life = Duration::from_secs(180);
        let mut renewal = Renewal::new(Validity::starting(start_ms, life));
        let mut renewals = 0;
        for now_ms in (start_ms..start_ms + 3_600_000).step_by(250) {
            assert!(renewal.validity().left_ms(now_ms) > 50_000, "{now_ms}");
            assert_eq!(renewal.finding(now_ms), None);
            if renewal.is_due(now_ms) {
                renewal.renewed(Validity::starting(now_ms + 100, drawn(life, now_ms)));
                renewals += 1;
            }
        }
        assert!((29..=34).contains(&renewals), "{renewals} in an hour");
    }

    #[test]
    fn a_clock_that_leaps_does_not_stop_renewals() {
        let start_ms = 1_800_000_000_000;
        let validity = Validity::starting(start_ms, Duration::from_secs(180));
        let mut renewal = Renewal::new(validity);
        let due_ms = validity.renew_at_ms();
        assert!(renewal.is_due(due_ms + 86_400_000));
        renewal.failed(due_ms + 86_400_000, "no".to_owned(), 5);
        // Back a day: the pause is not a day longer.
        assert!(renewal.is_due(due_ms));
    }
}
