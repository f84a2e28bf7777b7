//! The time that a simulated disk takes. It delays the writes of the chunk journal and of the log, and their uncached reads.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_journal::files::SimulatedDelay;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::power::Power;

/// How often a hung request checks whether it may continue.
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Clones share the same state. Initially a request takes no time.
#[derive(Debug, Clone)]
pub struct Latency(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    rng: StdRng,
    longest: Duration,
    hung_until: Option<Instant>,
}

impl Latency {
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            rng: StdRng::seed_from_u64(seed),
            longest: Duration::ZERO,
            hung_until: None,
        })))
    }

    pub fn set_longest(&self, longest: Duration) {
        self.0.lock().unwrap().longest = longest;
    }

    pub fn hang_until(&self, until: Instant) {
        self.0.lock().unwrap().hung_until = Some(until);
    }

    pub fn clear(&self) {
        let mut state = self.0.lock().unwrap();
        (state.longest, state.hung_until) = (Duration::ZERO, None);
    }

    fn is_hung(&self) -> bool {
        self.0.lock().unwrap().hung_until.is_some_and(|until| Instant::now() < until)
    }

    /// Returns the delay of one disk request, or `None` if it has none. Most delays are much shorter than `longest`.
    pub fn delay(&self, power: &Power) -> Option<SimulatedDelay> {
        let mut state = self.0.lock().unwrap();
        let time = state.longest.mul_f64(state.rng.random::<f64>().powi(3));
        drop(state);
        if time.is_zero() && !self.is_hung() {
            return None;
        }
        let (latency, power) = (self.clone(), power.clone());
        Some(Box::pin(async move {
            sleep(time).await;
            while latency.is_hung() && !power.is_off() {
                sleep(HANG_POLL_INTERVAL).await;
            }
        }))
    }
}
