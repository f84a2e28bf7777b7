//! Requests to the admin API and to S3, sent with the caller's credentials.

use bytes::Bytes;
use cairn_admin_api::client::{Client, ClientError, HttpRequest};
use cairn_admin_api::endpoints::Endpoint;
use cairn_s3_client::xml::Element;
use futures::future::BoxFuture;
use http::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Signs and sends requests.
pub trait Transport: Sync {
    /// Returns the body of a successful response.
    fn send<'a>(&'a self, request: &'a HttpRequest) -> BoxFuture<'a, Result<Bytes, ClientError>>;
}

impl Transport for Client {
    fn send<'a>(&'a self, request: &'a HttpRequest) -> BoxFuture<'a, Result<Bytes, ClientError>> {
        Box::pin(async move { Ok(self.send_any(request).await?.1) })
    }
}

/// Why the state of a server cannot be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error(transparent)]
    Request(#[from] ClientError),
    #[error("the response of the server is malformed")]
    Malformed,
    /// The state of the server rules out what was requested.
    #[error("{0}")]
    Impossible(String),
}

impl ServerError {
    /// The HTTP status, if a request was rejected.
    pub fn status(&self) -> Option<u16> {
        if let Self::Request(error) = self { error.status() } else { None }
    }
}

pub(crate) type Result<T, E = ServerError> = core::result::Result<T, E>;

pub(crate) fn admin_request<Q: Serialize, R>(endpoint: Endpoint<Q, R>, request: &Q) -> Result<HttpRequest> {
    Ok(HttpRequest::encode(endpoint.route, serde_json::to_value(request).map_err(ClientError::Json)?))
}

/// `bucket` must be a valid name: any other could address an object or the admin API.
pub(crate) fn bucket_request(method: Method, bucket: &str, subresource: &str, body: String) -> HttpRequest {
    let query = if subresource.is_empty() { String::new() } else { format!("{subresource}=") };
    HttpRequest::s3(method, format!("/{bucket}"), query, body.into())
}

/// Turns a 404 response into `None`.
pub(crate) fn optional<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.status() == Some(404) => Ok(None),
        result => result.map(Some),
    }
}

/// Calls an endpoint of the admin API.
pub async fn admin<Q: Serialize, R: DeserializeOwned>(
    server: &dyn Transport,
    endpoint: Endpoint<Q, R>,
    request: &Q,
) -> Result<R> {
    let request = admin_request(endpoint, request)?;
    Ok(serde_json::from_slice(&server.send(&request).await?).map_err(ClientError::Json)?)
}

/// Reads a subresource of a bucket. `None` if the bucket or the configuration does not exist.
pub(crate) async fn get(server: &dyn Transport, bucket: &str, subresource: &str) -> Result<Option<Bytes>> {
    let request = bucket_request(Method::GET, bucket, subresource, String::new());
    optional(server.send(&request).await.map_err(ServerError::from))
}

pub(crate) fn xml(body: &[u8]) -> Result<Element> {
    Element::parse(body).ok_or(ServerError::Malformed)
}
