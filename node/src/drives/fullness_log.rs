//! Logs when a drive becomes nearly full or full, and when it has space again, at a bounded rate.

use std::path::Path;
use std::time::Duration;

use cairn_core::capacity::Fullness;
use cairn_core::chunk_store::DriveHealth;
use tokio::time::Instant;

/// An improvement is logged no sooner than this after the last line, so that a drive at a threshold does not flood the log.
const IMPROVEMENT_DELAY: Duration = Duration::from_secs(60);

/// A drive that stays full or nearly full is logged again this often.
const REMINDER_INTERVAL: Duration = Duration::from_secs(3600);

/// What was last logged about one drive.
#[derive(Debug, Default)]
pub struct FullnessLog {
    logged: Fullness,
    at: Option<Instant>,
}

impl FullnessLog {
    /// Logs the drive's state if a line is due.
    pub fn observe(&mut self, path: &Path, health: &DriveHealth, now: Instant) {
        let (Some(used_percent), fullness) = (health.used_percent(), health.fullness()) else { return };
        if !self.is_due(fullness, now) {
            return;
        }
        let (path, free_mib) = (path.display(), health.available_bytes >> 20);
        match fullness {
            Fullness::Full => {
                tracing::error!(%path, used_percent, free_mib, "drive is full; `cairn status` says how to free space")
            }
            Fullness::NearlyFull => tracing::warn!(%path, used_percent, free_mib, "drive is nearly full"),
            Fullness::Normal => tracing::info!(%path, used_percent, free_mib, "drive has free space again"),
        }
    }

    fn is_due(&mut self, fullness: Fullness, now: Instant) -> bool {
        let since = self.at.map_or(Duration::MAX, |at| now - at);
        let due = match fullness.cmp(&self.logged) {
            std::cmp::Ordering::Greater => true,
            std::cmp::Ordering::Less => since >= IMPROVEMENT_DELAY,
            std::cmp::Ordering::Equal => fullness != Fullness::Normal && since >= REMINDER_INTERVAL,
        };
        if due {
            *self = Self { logged: fullness, at: Some(now) };
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drive_at_a_threshold_is_logged_twice_a_minute() {
        let (mut log, start) = (FullnessLog::default(), Instant::now());
        assert!(!log.is_due(Fullness::Normal, start));
        let flapping = [Fullness::Full, Fullness::NearlyFull].into_iter().cycle().zip(0..120);
        let logged = flapping.filter(|&(fullness, second)| log.is_due(fullness, start + Duration::from_secs(second)));
        assert_eq!(logged.map(|(_, second)| second).collect::<Vec<_>>(), [0, 61, 62]);
    }
}
