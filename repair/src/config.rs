//! The intervals, timeouts and limits of the repair daemon.

use std::time::Duration;

use cairn_state_machine::rows::lifecycle::Day;

#[derive(Debug, Clone)]
pub struct RepairConfig {
    pub scan_interval_min: Duration,
    /// The interval between scans is at least this many times the duration of the last scan, which bounds the share of time spent
    /// scanning.
    pub scan_backoff_factor: u32,
    /// Interval between checks for garbage that is due, and for new small stripes.
    pub gc_interval: Duration,
    /// Interval between checks for enough inline extents to fill a stripe.
    pub inline_interval: Duration,
    /// Maximum number of stripes being adopted at a time.
    pub concurrency_max: usize,
    /// Delay after a pass with failures, and between checks of a lease that another daemon holds.
    pub retry_delay: Duration,
    /// Timeout for a request to a drive, after which it counts as unreachable.
    pub drive_timeout: Duration,
    /// Interval between checks of node liveness.
    pub supervise_interval: Duration,
    /// A node that has never been seen counts as dead this long after the daemon starts; for other nodes the failure detector
    /// decides. Also the grace period of a failing drive on a live node.
    pub unseen_node_grace: Duration,
    /// Whether drives are declared lost after the grace period. Otherwise only an operator does that.
    pub auto_heal: bool,
    /// How long there must have been too few drives before stripes with no remaining redundancy are re-encoded to a
    /// narrower geometry.
    pub critical_reshape_delay: Duration,
    /// Like `critical_reshape_delay`, for stripes that still have redundancy. Also how long the drives must be stable before
    /// narrow stripes are re-encoded to the profile's geometry.
    pub reshape_delay: Duration,
    /// Interval between compactions of stripes with deleted data. While a drive is low on space, `gc_interval` applies.
    pub compact_interval: Duration,
    /// After each batch, compaction pauses for this many times the batch's duration, unless it has a backlog.
    pub compact_backoff_factor: u32,
    /// Interval between checks for buckets whose profile has changed.
    pub recode_interval: Duration,
    /// Upper bound on the duration of a single write. A write that started before its bucket's profile changed uses the old
    /// profile, so the bucket is scanned again this long after the change.
    pub write_duration_max: Duration,
    /// Interval between checks for a new day or changed lifecycle rules.
    pub lifecycle_interval: Duration,
    /// The length of a day in lifecycle rules.
    pub lifecycle_day: Day,
}

impl Default for RepairConfig {
    fn default() -> Self {
        Self {
            scan_interval_min: Duration::from_secs(20),
            scan_backoff_factor: 100,
            gc_interval: Duration::from_secs(10),
            inline_interval: Duration::from_millis(250),
            concurrency_max: 32,
            retry_delay: Duration::from_secs(5),
            drive_timeout: Duration::from_secs(10),
            supervise_interval: Duration::from_secs(1),
            unseen_node_grace: Duration::from_secs(15 * 60),
            auto_heal: true,
            critical_reshape_delay: Duration::from_secs(3600),
            reshape_delay: Duration::from_secs(24 * 3600),
            compact_interval: Duration::from_secs(3600),
            compact_backoff_factor: 3,
            recode_interval: Duration::from_secs(10),
            write_duration_max: Duration::from_secs(10 * 60),
            lifecycle_interval: Duration::from_secs(60),
            lifecycle_day: Day::default(),
        }
    }
}

impl RepairConfig {
    /// Settings for a development cluster on one machine, with delays of seconds instead of hours.
    pub fn for_dev() -> Self {
        Self {
            scan_interval_min: Duration::from_secs(5),
            scan_backoff_factor: 10,
            retry_delay: Duration::from_secs(1),
            drive_timeout: Duration::from_secs(3),
            unseen_node_grace: Duration::from_secs(10),
            critical_reshape_delay: Duration::from_secs(10),
            reshape_delay: Duration::from_secs(10),
            compact_interval: Duration::from_secs(60),
            recode_interval: Duration::from_secs(1),
            write_duration_max: Duration::from_secs(2),
            lifecycle_interval: Duration::from_secs(1),
            ..Self::default()
        }
    }
}
