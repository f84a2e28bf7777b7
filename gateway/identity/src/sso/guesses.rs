//! Limits the guesses of an LDAP user's password without letting them lock that user out.
//!
//! Each pair of user and source address has its own limit. In addition, all addresses from which the user has not logged in
//! before share one limit, which is too high for a single address to exhaust. A user is identified by the distinguished name
//! (DN), because many spellings of a login name find the same entry.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_core::admission::Source;
use cairn_core::clock::MonotonicTime;
use cairn_core::lock::Mutex;

use crate::throttle::LoginThrottle;

const KNOWN_USERS_MAX: usize = 10_000;
const KNOWN_SOURCES_PER_USER_MAX: usize = 4;

/// The source addresses of each user's latest successful logins, the newest first.
type KnownSources = BTreeMap<String, Vec<Option<Source>>>;

#[derive(Debug)]
pub(super) struct Guesses {
    per_source: LoginThrottle,
    unknown_sources: LoginThrottle,
    known: Mutex<KnownSources>,
}

/// A password attempt that has been counted as a failure in advance.
pub(super) struct Guess<'a> {
    dn: &'a str,
    source: Option<Source>,
    key: String,
    is_known: bool,
}

impl Guesses {
    pub fn new() -> Self {
        Self {
            per_source: LoginThrottle::new(10, Duration::from_secs(30)),
            unknown_sources: LoginThrottle::new(30, Duration::from_secs(10)),
            known: Mutex::default(),
        }
    }

    /// Returns `None` if the password must not be tried.
    pub fn admit<'a>(&self, dn: &'a str, source: Option<Source>, now: MonotonicTime) -> Option<Guess<'a>> {
        let key = format!("{source:?} {dn}");
        if !self.per_source.charge(&key, now) {
            return None;
        }
        let is_known = self.known.lock().get(dn).is_some_and(|sources| sources.contains(&source));
        if !is_known && !self.unknown_sources.charge(dn, now) {
            self.per_source.refund(&key);
            return None;
        }
        Some(Guess { dn, source, key, is_known })
    }

    pub fn record_success(&self, guess: Guess<'_>) {
        self.per_source.refund(&guess.key);
        if !guess.is_known {
            self.unknown_sources.refund(guess.dn);
        }
        let mut known = self.known.lock();
        let mut sources = known.remove(guess.dn).unwrap_or_default();
        sources.retain(|source| *source != guess.source);
        sources.insert(0, guess.source);
        sources.truncate(KNOWN_SOURCES_PER_USER_MAX);
        if known.len() == KNOWN_USERS_MAX {
            known.pop_first();
        }
        known.insert(guess.dn.to_owned(), sources);
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn guesses_from_many_sources_are_limited_and_spare_a_known_source() {
        let guesses = Guesses::new();
        let now = MonotonicTime(Duration::ZERO);
        let admit = |host: u8| guesses.admit("uid=a", Some(IpAddr::from([10, 0, 0, host]).into()), now);
        guesses.record_success(admit(0).unwrap());
        assert_eq!((1..100).filter_map(admit).count(), 30);
        assert_eq!([0; 100].into_iter().filter_map(admit).count(), 10);
    }
}
