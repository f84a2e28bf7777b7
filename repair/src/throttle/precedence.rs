//! Which rewrites of intact data must wait for more urgent work.
//!
//! Urgent work has precedence only while it makes progress. Stuck work, such as a rebuild without a free drive, delays nothing.

use std::time::Duration;

use cairn_core::BucketId;
use cairn_core::lock::Mutex;
use tokio::time::Instant;

const CLAIM_DURATION: Duration = Duration::from_secs(5);

const REPAIR_FIRST: &str = "waiting for degraded data to be repaired first";
const FULL_CLASS_FIRST: &str = "waiting for the transitions out of a drive class that is nearly full";

#[derive(Debug, Default)]
pub(crate) struct Precedence {
    repair: Mutex<Option<Instant>>,
    full_class: Mutex<Option<(Instant, BucketId)>>,
}

impl Precedence {
    pub fn claim_for_repair(&self) {
        *self.repair.lock() = Some(Instant::now());
    }

    /// Gives precedence to a bucket whose data is leaving a drive class that is nearly full.
    pub fn claim_for_full_class(&self, bucket: BucketId) {
        *self.full_class.lock() = Some((Instant::now(), bucket));
    }

    /// Why a rewrite of `bucket` must wait, if it must. The bucket whose data is leaving a nearly full drive class never waits,
    /// because its job has to pass its other extents to reach the remaining urgent ones.
    pub fn wait_reason(&self, bucket: Option<BucketId>) -> Option<&'static str> {
        match *self.full_class.lock() {
            Some((at, urgent)) if at.elapsed() < CLAIM_DURATION => (Some(urgent) != bucket).then_some(FULL_CLASS_FIRST),
            _ => self.repair.lock().is_some_and(|at| at.elapsed() < CLAIM_DURATION).then_some(REPAIR_FIRST),
        }
    }
}
