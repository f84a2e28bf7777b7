//! Exponential backoff.

use std::time::Duration;

/// A delay that doubles with each use, up to a limit.
#[derive(Debug, Clone)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, next: min }
    }

    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = delay.saturating_mul(2).min(self.max);
        delay
    }

    /// Between half of [`Self::next_delay`] and all of it, so that callers that failed together do not retry together.
    pub fn next_with_jitter(&mut self, random: u64) -> Duration {
        let half = self.next_delay() / 2;
        half + Duration::from_micros(random % (half.as_micros() as u64 + 1))
    }

    pub fn reset(&mut self) {
        self.next = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_the_limit_until_it_is_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!([(); 5].map(|()| backoff.next_delay().as_secs()), [1, 2, 4, 5, 5]);
        backoff.reset();
        assert_eq!(backoff.next_delay().as_secs(), 1);
    }

    #[test]
    fn jitter_covers_the_upper_half_of_the_delay() {
        let mut backoff = Backoff::new(Duration::from_micros(100), Duration::from_micros(100));
        assert_eq!([0, 50, 51].map(|random| backoff.next_with_jitter(random).as_micros()), [50, 100, 50]);
    }
}
