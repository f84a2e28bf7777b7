//! Shutdown timeouts. A component that does not stop in time is abandoned and reported, so that the others still stop
//! cleanly.

use std::time::Duration;

/// The timeout for each component. The total must stay below a service manager's stop timeout.
const PART_MAX: Duration = Duration::from_secs(15);

/// The components that did not stop. They end with the process. Acknowledged writes are safe, and the next start
/// recovers whatever was not closed.
#[derive(Debug, thiserror::Error)]
#[error("shutdown timed out for: {}", .0.join(", "))]
pub struct LeftBehind(Vec<&'static str>);

impl LeftBehind {
    pub fn nothing() -> Self {
        Self(Vec::new())
    }

    /// Waits for a component to stop. Returns `None`, and records the component, on timeout.
    pub async fn unless<T>(&mut self, part: &'static str, ends: impl Future<Output = T>) -> Option<T> {
        let ended = tokio::time::timeout(PART_MAX, ends).await.ok();
        if ended.is_none() {
            tracing::error!(part, timeout = ?PART_MAX, "a component did not stop in time and is abandoned");
            self.0.push(part);
        }
        ended
    }

    /// The overall result. A timeout takes precedence over other errors: the component may still hold directory locks,
    /// which rules out an in-process restart.
    pub fn verdict(self, ended: anyhow::Result<()>) -> anyhow::Result<()> {
        if self.0.is_empty() {
            return ended;
        }
        if let Err(error) = ended {
            tracing::warn!(error = format!("{error:#}"), "error during shutdown");
        }
        Err(self.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hung_component_does_not_block_the_others() {
        let mut left = LeftBehind::nothing();
        assert_eq!(left.unless("the first", async { 1 }).await, Some(1));
        assert_eq!(left.unless("the second", std::future::pending::<()>()).await, None);
        assert_eq!(left.unless("the third", async { 3 }).await, Some(3));
        let error = left.verdict(Err(anyhow::anyhow!("the log had failed"))).unwrap_err();
        assert!(error.is::<LeftBehind>(), "a timeout takes precedence");
        assert_eq!(error.to_string(), "shutdown timed out for: the second");
        assert!(LeftBehind::nothing().verdict(Ok(())).is_ok());
        assert!(
            !LeftBehind::nothing().verdict(Err(anyhow::anyhow!("the log had failed"))).unwrap_err().is::<LeftBehind>()
        );
    }
}
