//! The unauthenticated health checks.

use std::time::Duration;

use super::{ClientError, HttpRequest, Target, Trust};

/// Succeeds if a node is ready or, with `live`, if its process responds.
pub async fn check_health(endpoint: &str, trust: Trust, live: bool, timeout: Duration) -> Result<(), ClientError> {
    let (access_key, secret_key) = Default::default();
    let target = Target { endpoint: endpoint.to_owned(), access_key, secret_key, session_token: None, trust };
    let path = if live { "/health/live" } else { "/health/ready" }.to_owned();
    let (status, body) = HttpRequest { path, timeout, ..HttpRequest::default() }.send(&target, None).await?;
    // Check the body too: the endpoint may be some other server that responds with 200 to every path.
    if status.is_success() && matches!(body.trim_ascii(), b"live" | b"ready") {
        Ok(())
    } else {
        Err(ClientError::from_response(endpoint, status, body.trim_ascii()))
    }
}
