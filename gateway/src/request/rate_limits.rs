//! Finds the rate limits of an authorized request and counts it against them.
//!
//! The limits are stored in the principal and in the bucket's row, which authorization has read anyway. Only authorized requests
//! are counted, so that a caller without permission cannot use up the limits of a user or a bucket. The exception is a request
//! that can be authorized only with data from a migration's source: it is counted before the source is contacted, if it may be
//! allowed.

use std::sync::Arc;

use cairn_metadata::Client;
use cairn_state_machine::rows::limit::{LimitScope, RateLimit};

use crate::authz::Authorization;
use crate::http::body::BodyMonitor;
use crate::http::metrics::LimitMetrics;
use crate::http::rate_limit::{ClientRateLimiter, Throttled};
use crate::protocol::error::GatewayError;

#[derive(Debug, Clone)]
pub struct RateLimits {
    pub limiter: Arc<ClientRateLimiter>,
    pub client: Client,
    pub metrics: LimitMetrics,
}

impl RateLimits {
    /// Counts a request against its rate limits, and makes `monitor` limit the bandwidth of its bodies. Subrequests and repeated
    /// executions of the request are not counted again.
    pub async fn admit(
        &self,
        operation: &str,
        authorization: &mut Authorization,
        monitor: Option<&BodyMonitor>,
    ) -> Result<(), GatewayError> {
        let limits = match authorization {
            Authorization::Read(decision) => decision.rate_limits(),
            Authorization::Write(write) => write.rate_limits().to_vec(),
            Authorization::Account(access) => {
                // ListBuckets is normally authorized later, by its handler. Authorize it here too, so that a denied one is not
                // counted.
                if operation == "ListBuckets" && !access.principal.rate_limits().is_empty() {
                    access.authorize_list(&Box::pin(self.client.read()).await?)?;
                }
                access.principal.rate_limits().to_vec()
            }
        };
        self.count(limits, monitor)
    }

    pub fn count(
        &self,
        limits: Vec<(LimitScope, RateLimit)>,
        monitor: Option<&BodyMonitor>,
    ) -> Result<(), GatewayError> {
        if limits.is_empty() || monitor.is_some_and(BodyMonitor::is_rate_limited) {
            return Ok(());
        }
        match self.limiter.admit(limits) {
            Ok(pacer) => {
                if let Some(monitor) = monitor {
                    monitor.set_pacer(pacer);
                }
                Ok(())
            }
            Err(Throttled { scope, retry_after }) => {
                let scope = match scope {
                    LimitScope::Bucket(_) => "bucket",
                    LimitScope::Entity(id) if id.is_account() => "account",
                    LimitScope::Entity(_) => "caller",
                };
                self.metrics.throttled(scope).inc();
                Err(GatewayError::Throttled { scope, retry_after })
            }
        }
    }
}
