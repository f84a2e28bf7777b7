//! Sends the catalog's S3 requests to one node. There is no failover, because a commit without a response must not be repeated.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::client::{Client, ClientError, Failover, HttpRequest, Target};
use cairn_admin_api::endpoints::Endpoint;
use cairn_core::Clock as _;
use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_core::units::MIB;
use cairn_http_client::{HttpClient, HttpError};
use cairn_s3_client::xml;
use cairn_tables::{Catalog, S3Request, Transport, TransportError};
use futures::future::BoxFuture;
use http::{Method, Response, StatusCode, header};
use serde::Serialize;
use serde::de::DeserializeOwned;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Each PUT is a server-side copy, which may have to rewrite a file of several gigabytes.
const PUT_TIMEOUT: Duration = Duration::from_secs(1800);

/// The limit on a response of the admin API. The largest is a page of a diff: 1,000 keys, each up to six times longer in JSON.
const ADMIN_BYTES_MAX: u64 = 8 * MIB;

/// How long one request waits for rate limits, in total.
const THROTTLED_SECONDS_MAX: u64 = 300;

#[derive(Debug)]
pub struct HttpTransport {
    target: Target,
    http: HttpClient,
    clock: Arc<SystemClock>,
}

impl HttpTransport {
    /// Selects the first of the client's nodes that responds.
    pub async fn connect(client: &Client) -> Result<Self, ClientError> {
        let target = Failover::new(client.targets()).next().await?.clone();
        Ok(Self { http: target.http_client()?, target, clock: SystemClock::start() })
    }

    pub fn catalog<'a>(&'a self, warehouse: &'a str) -> cairn_tables::Result<Catalog<'a>> {
        Catalog::new(self, warehouse, &*self.clock, &SystemEntropy)
    }

    /// Calls the admin API. Unlike [`Client::call`] it waits for rate limits, which the catalog's requests may just have exhausted.
    pub async fn admin<Q: Serialize, R: DeserializeOwned>(
        &self,
        endpoint: Endpoint<Q, R>,
        request: &Q,
    ) -> anyhow::Result<R> {
        let HttpRequest { method, path, query, body, .. } =
            HttpRequest::encode(endpoint.route, serde_json::to_value(request)?);
        let request = S3Request { method, path, query, body, headers: Vec::new(), response_bytes_max: ADMIN_BYTES_MAX };
        let response = self.send(request).await?;
        if !response.status().is_success() {
            return Err(ClientError::from_response(&self.target.endpoint, response.status(), response.body()).into());
        }
        Ok(serde_json::from_slice(response.body())?)
    }

    async fn send_once(&self, request: &S3Request) -> Result<Response<Bytes>, TransportError> {
        let S3Request { method, path, query, headers, body, response_bytes_max } = request.clone();
        let request = HttpRequest::s3(method, path, query, body).build(&self.target, &headers, Some(self.clock.wall()));
        let request = request.map_err(|error| TransportError::Failed(error.into()))?;
        let bytes_max = usize::try_from(response_bytes_max).unwrap_or(usize::MAX);
        let timeout = if request.method() == Method::PUT { PUT_TIMEOUT } else { REQUEST_TIMEOUT };
        self.http.send(request, timeout, bytes_max).await.map_err(|error| match error {
            HttpError::TooLarge(_) => TransportError::TooLarge,
            error => TransportError::Failed(self.target.unreachable(&error).into()),
        })
    }
}

/// The seconds to wait before repeating a throttled request. A write is repeated only after `SlowDown`: after another 503, such
/// as a proxy's, it may have been executed.
fn throttled_seconds(response: &Response<Bytes>, method: &Method) -> Option<u64> {
    let seconds: u64 = response.headers().get(header::RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    let code = xml::text(&String::from_utf8_lossy(response.body()), "Code");
    let is_repeatable = method.is_safe() || code.as_deref() == Some("SlowDown");
    (response.status() == StatusCode::SERVICE_UNAVAILABLE && is_repeatable).then_some(seconds.max(1))
}

impl Transport for HttpTransport {
    fn send(&self, request: S3Request) -> BoxFuture<'_, Result<Response<Bytes>, TransportError>> {
        Box::pin(async move {
            let mut seconds_left = THROTTLED_SECONDS_MAX;
            loop {
                let response = self.send_once(&request).await?;
                let wait = throttled_seconds(&response, &request.method).filter(|seconds| *seconds <= seconds_left);
                let Some(seconds) = wait else { return Ok(response) };
                seconds_left -= seconds;
                tokio::time::sleep(Duration::from_secs(seconds)).await;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_is_repeated_only_after_a_rate_limit() {
        let seconds = |method, header: &str, body: &'static str| {
            let response = Response::builder().status(503).header(header, "2").body(body.into()).unwrap();
            throttled_seconds(&response, &method)
        };
        let slow_down = "<Error><Code>SlowDown</Code></Error>";
        assert_eq!(seconds(Method::POST, "retry-after", slow_down), Some(2));
        assert_eq!(seconds(Method::POST, "age", slow_down), None);
        assert_eq!(seconds(Method::POST, "retry-after", ""), None);
        assert_eq!(seconds(Method::HEAD, "retry-after", ""), Some(2));
    }
}
