//! Chooses the next node for a command among those that respond.
//!
//! A node that hangs still accepts connections, so each node is first checked with a liveness probe. A timeout on the command's
//! own request would not do: that request may take minutes, and a hung node might still execute it after the client has moved on.

use std::time::Duration;

use futures::future::select_ok;

use super::{ClientError, HttpRequest, Target};

/// How long the first target may take to answer its probe before the others are probed too.
const HEAD_START: Duration = Duration::from_millis(250);

/// How long a command waits for any node to respond.
const FIRST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a command waits for another node to respond after it has tried the first.
const NEXT_TIMEOUT: Duration = Duration::from_secs(3);

/// The targets that a command has not tried yet.
#[derive(Debug)]
pub struct Failover<'t> {
    untried: Vec<&'t Target>,
    total: usize,
}

impl<'t> Failover<'t> {
    /// Starts with all targets, in order of preference.
    pub fn new(targets: &'t [Target]) -> Self {
        Self { untried: targets.iter().collect(), total: targets.len() }
    }

    /// The next target that responds; an error if none is left that does.
    pub async fn next(&mut self) -> Result<&'t Target, ClientError> {
        let Some(&first) = self.untried.first() else {
            return Err(ClientError::Unreachable {
                endpoint: "any node".to_owned(),
                reason: "no node serves S3".to_owned(),
            });
        };
        if self.total == 1 || probe(first, HEAD_START).await.is_ok() {
            return Ok(self.untried.remove(0));
        }
        let timeout = if self.untried.len() == self.total { FIRST_TIMEOUT } else { NEXT_TIMEOUT };
        let probes = self
            .untried
            .iter()
            .enumerate()
            .map(|(index, &target)| Box::pin(async move { probe(target, timeout).await.map(|()| index) }));
        match select_ok(probes).await.map(|(index, _)| index) {
            Ok(index) => Ok(self.untried.remove(index)),
            Err(ClientError::Unreachable { reason, .. }) => {
                let endpoints: Vec<&str> = self.untried.iter().map(|target| &*target.endpoint).collect();
                Err(ClientError::Unreachable { endpoint: endpoints.join(", "), reason })
            }
            Err(error) => Err(error),
        }
    }
}

/// Succeeds on any HTTP response, even an error: a node that is starting returns 503, but may still be able to report its state.
async fn probe(target: &Target, timeout: Duration) -> Result<(), ClientError> {
    HttpRequest { path: "/health/live".to_owned(), timeout, ..HttpRequest::default() }
        .send(target, None)
        .await
        .map(drop)
}
