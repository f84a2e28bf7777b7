//! Limits the rate of failed logins. An attempt is charged before it is made, so that concurrent guesses count, and is refunded
//! if it did not fail.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_core::clock::MonotonicTime;
use cairn_core::lock::Mutex;

/// The most keys that are tracked. When the table is full, the key with the fewest recent failures is dropped.
const KEYS_MAX: usize = 10_000;

/// A token bucket for each key.
#[derive(Debug)]
pub(crate) struct LoginThrottle {
    burst: u32,
    /// The time in which one token is added.
    interval: Duration,
    /// When each bucket will be full again.
    full_at: Mutex<BTreeMap<String, Duration>>,
}

impl LoginThrottle {
    pub fn new(burst: u32, interval: Duration) -> Self {
        Self { burst, interval, full_at: Mutex::default() }
    }

    /// Takes a token from the bucket of `key`. Returns false if there is none, in which case the attempt must be refused.
    pub fn charge(&self, key: &str, MonotonicTime(now): MonotonicTime) -> bool {
        let mut buckets = self.full_at.lock();
        let full_at = buckets.get(key).map_or(now, |full_at| now.max(*full_at)) + self.interval;
        if full_at > now + self.interval * self.burst {
            return false;
        }
        if buckets.len() >= KEYS_MAX && !buckets.contains_key(key) {
            let earliest = buckets.values().copied().min().unwrap_or_default();
            buckets.retain(|_, full_at| *full_at > earliest.max(now));
        }
        buckets.insert(key.to_owned(), full_at);
        true
    }

    pub fn refund(&self, key: &str) {
        if let Some(full_at) = self.full_at.lock().get_mut(key) {
            *full_at = full_at.saturating_sub(self.interval);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> MonotonicTime {
        MonotonicTime(Duration::from_secs(seconds))
    }

    #[test]
    fn only_failures_use_up_the_burst() {
        let throttle = LoginThrottle::new(2, Duration::from_secs(10));
        for _ in 0..5 {
            assert!(throttle.charge("alice", at(0)));
            throttle.refund("alice");
        }
        assert_eq!([0, 0, 9, 10, 10].map(|now| throttle.charge("alice", at(now))), [true, true, false, true, false]);
        assert!(throttle.charge("bob", at(10)));
    }

    #[test]
    fn many_other_keys_do_not_reset_a_throttled_key() {
        let throttle = LoginThrottle::new(2, Duration::from_secs(10));
        assert!(throttle.charge("alice", at(0)) && throttle.charge("alice", at(0)));
        assert!((0..2 * KEYS_MAX).all(|key| throttle.charge(&key.to_string(), at(0))));
        assert!(!throttle.charge("alice", at(0)));
        assert!(throttle.full_at.lock().len() <= KEYS_MAX);
    }
}
