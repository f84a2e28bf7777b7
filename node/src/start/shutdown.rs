//! Shutdown timeouts. A component that does not stop in time is abandoned and reported, so that the others still stop
//! cleanly.

use std::time::Duration;

/// The timeout for each component, which lets a disk spin up. The total must stay below a service manager's stop timeout.
const COMPONENT_TIMEOUT: Duration = Duration::from_secs(18);

/// The components that did not stop. They end with the process. Acknowledged writes are safe, and the next start
/// recovers whatever was not closed.
#[derive(Debug, Default)]
pub(super) struct ShutdownTimeouts(Vec<&'static str>);

#[derive(Debug, thiserror::Error)]
pub enum StopError {
    #[error("shutdown timed out for: {}", .0.join(", "))]
    TimedOut(Vec<&'static str>),
    #[error(transparent)]
    Failed(anyhow::Error),
}

impl ShutdownTimeouts {
    /// Waits for a component to stop. Returns `None`, and records the component, on timeout.
    pub async fn wait_for<T>(&mut self, component: &'static str, stopping: impl Future<Output = T>) -> Option<T> {
        let result = tokio::time::timeout(COMPONENT_TIMEOUT, stopping).await.ok();
        if result.is_none() {
            tracing::error!(component, timeout = ?COMPONENT_TIMEOUT, "a component did not stop in time and is abandoned");
            self.0.push(component);
        }
        result
    }

    /// The overall result. A timeout takes precedence over other errors: the component may still hold directory locks,
    /// which rules out an in-process restart.
    pub fn into_result(self, result: anyhow::Result<()>) -> Result<(), StopError> {
        if self.0.is_empty() {
            return result.map_err(StopError::Failed);
        }
        if let Err(error) = result {
            tracing::warn!(error = format!("{error:#}"), "error during shutdown");
        }
        Err(StopError::TimedOut(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hung_component_does_not_block_the_others() {
        let mut timeouts = ShutdownTimeouts::default();
        assert_eq!(timeouts.wait_for("the first", async { 1 }).await, Some(1));
        assert_eq!(timeouts.wait_for("the second", std::future::pending::<()>()).await, None);
        assert_eq!(timeouts.wait_for("the third", async { 3 }).await, Some(3));
        let error = timeouts.into_result(Err(anyhow::anyhow!("the log had failed"))).unwrap_err();
        assert!(matches!(error, StopError::TimedOut(_)), "a timeout takes precedence");
        assert_eq!(error.to_string(), "shutdown timed out for: the second");
        assert!(ShutdownTimeouts::default().into_result(Ok(())).is_ok());
        let failed = ShutdownTimeouts::default().into_result(Err(anyhow::anyhow!("the log had failed")));
        assert!(matches!(failed, Err(StopError::Failed(_))));
    }
}
