//! Recognizes health checks, under Cairn's paths and under those of MinIO.

use http::{HeaderValue, Method, Request, StatusCode, header};
use s3s::{Body, HttpResponse};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthCheck {
    /// Whether the process responds.
    Live,
    /// Whether it serves requests.
    Ready,
    /// Whether the node serves requests and its site accepts writes.
    Primary,
    /// Whether the node may be stopped. Deciding that reads every stripe's row, which an anonymous client must not be able to
    /// cause, so this check always fails.
    Maintenance,
}

impl HealthCheck {
    /// Only unsigned requests match, because these paths are also valid object paths.
    pub fn from_request<B>(request: &Request<B>) -> Option<Self> {
        let check = match (request.uri().path(), request.uri().query()) {
            ("/health/primary", None) => Self::Primary,
            ("/health/live" | "/minio/health/live", None) => Self::Live,
            ("/health/ready" | "/minio/health/ready" | "/minio/health/cluster/read", None)
            | ("/minio/health/cluster", None | Some("maintenance=false")) => Self::Ready,
            ("/minio/health/cluster", Some(query)) if query.starts_with("maintenance=true") => Self::Maintenance,
            _ => return None,
        };
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        (is_read && !request.headers().contains_key(header::AUTHORIZATION)).then_some(check)
    }

    /// The response. `ready` is awaited only if the result depends on it.
    pub async fn respond(self, ready: impl Future<Output = Result<(), String>>) -> HttpResponse {
        let (status, text) = match self {
            Self::Live => (StatusCode::OK, "live\n".to_owned()),
            Self::Ready | Self::Primary => match ready.await {
                Ok(()) => (StatusCode::OK, "ready\n".to_owned()),
                Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")),
            },
            Self::Maintenance => {
                (StatusCode::PRECONDITION_FAILED, "not supported; use `cairn node can-stop`\n".to_owned())
            }
        };
        let mut response = HttpResponse::new(Body::from(text));
        *response.status_mut() = status;
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        response
    }
}
