//! What of a process does not end in time is left behind, so that the rest ends in order and somebody hears what it was.

use std::time::Duration;

/// How long each part may take to end. All of them together stay below the patience of those who look after processes.
const PART_MAX: Duration = Duration::from_secs(15);

/// Parts of a process that did not end. They end with the process; what was acknowledged is safe, and the next start looks through
/// what was not closed.
#[derive(Debug, thiserror::Error)]
#[error("not everything ended in time; left behind: {}", .0.join(", "))]
pub struct LeftBehind(Vec<&'static str>);

impl LeftBehind {
    /// Nothing so far.
    pub fn nothing() -> Self {
        Self(Vec::new())
    }

    /// Waits for the end of a part; none where it does not come.
    pub async fn unless<T>(&mut self, part: &'static str, ends: impl Future<Output = T>) -> Option<T> {
        let ended = tokio::time::timeout(PART_MAX, ends).await.ok();
        if ended.is_none() {
            tracing::error!(part, patience = ?PART_MAX, "it does not end, and is left behind");
            self.0.push(part);
        }
        ended
    }

    /// How it all ended. What was left behind comes before any other error: it may hold the directories, and then there must be no other
    /// start in this process.
    pub fn verdict(self, ended: anyhow::Result<()>) -> anyhow::Result<()> {
        if self.0.is_empty() {
            return ended;
        }
        if let Err(error) = ended {
            tracing::warn!(error = format!("{error:#}"), "not everything ended in order");
        }
        Err(self.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_hangs_keeps_nothing_else_from_ending() {
        let mut left = LeftBehind::nothing();
        assert_eq!(left.unless("the first", async { 1 }).await, Some(1));
        assert_eq!(left.unless("the second", std::future::pending::<()>()).await, None);
        assert_eq!(left.unless("the third", async { 3 }).await, Some(3));
        let error = left.verdict(Err(anyhow::anyhow!("the log had failed"))).unwrap_err();
        assert!(error.is::<LeftBehind>(), "whatever else went wrong");
        assert_eq!(error.to_string(), "not everything ended in time; left behind: the second");
        assert!(LeftBehind::nothing().verdict(Ok(())).is_ok());
        assert!(
            !LeftBehind::nothing().verdict(Err(anyhow::anyhow!("the log had failed"))).unwrap_err().is::<LeftBehind>()
        );
    }
}
