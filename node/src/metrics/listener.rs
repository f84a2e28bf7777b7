//! The HTTP listener for `/metrics`, `/health/live` and `/health/ready`.
//!
//! It has its own address and no authentication, because scrapers cannot sign requests. It is off by default. It
//! reveals drive names and usage, but no object key or secret.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::ApiError;
use cairn_core::admission::Slots;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

pub trait MetricsSource: Clone + Send + Sync + 'static {
    /// Collects all metrics in the OpenMetrics text format.
    fn text(&self) -> impl Future<Output = String> + Send;

    /// The result of a load balancer's readiness probe.
    fn probe_ready(&self) -> impl Future<Output = Result<(), String>> + Send;

    /// The error message for an admin request that was sent to this listener, if the node has no other HTTP address.
    fn admin_api_advice(&self) -> Option<String> {
        None
    }
}

/// The limit on open connections. At the limit, a new one closes the oldest connection of the IP address that has the most.
const CONNECTIONS_MAX: usize = 64;

const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Delay after a failed accept, for example when file descriptors run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

const CONTENT_TYPE: HeaderValue =
    HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8");

/// Serves until dropped. Without a listener it only waits.
pub async fn serve_if_enabled(listener: Option<&TcpListener>, metrics: impl MetricsSource) -> Infallible {
    let source = metrics.clone();
    let _offered = crate::report::offer_metrics(Arc::new(move || {
        let source = source.clone();
        Box::pin(async move { source.text().await })
    }));
    match listener {
        Some(listener) => serve(listener, metrics).await,
        None => std::future::pending().await,
    }
}

/// Serves until dropped.
async fn serve(listener: &TcpListener, metrics: impl MetricsSource) -> Infallible {
    let slots = Slots::new(CONNECTIONS_MAX);
    let mut running = JoinSet::new();
    loop {
        while running.try_join_next().is_some() {}
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a metrics connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let metrics = metrics.clone();
        running.spawn(slots.run(peer.ip().into(), async move {
            let service = service_fn(move |request| {
                let metrics = metrics.clone();
                async move { Ok::<_, Infallible>(respond(&metrics, request).await) }
            });
            let mut server = http1::Builder::new();
            // No keep-alive: the connection timeout could otherwise cut off a later response.
            server.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).keep_alive(false);
            let served = server.serve_connection(TokioIo::new(stream), service);
            match tokio::time::timeout(CONNECTION_TIMEOUT, served).await {
                Ok(Ok(())) | Err(_) => {}
                Ok(Err(error)) => tracing::debug!(%error, "a metrics connection failed"),
            }
        }));
    }
}

pub fn scrape_response(metrics: String) -> Response<Full<Bytes>> {
    let mut response = text(StatusCode::OK, metrics);
    response.headers_mut().insert(header::CONTENT_TYPE, CONTENT_TYPE);
    response
}

async fn respond(metrics: &impl MetricsSource, request: Request<Incoming>) -> Response<Full<Bytes>> {
    if request.uri().path().starts_with("/.cairn/")
        && let Some(error) = metrics.admin_api_advice().map(ApiError::conflict)
    {
        let mut response = text(error.code.status(), serde_json::to_string(&error).expect("an error has a JSON form"));
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        return response;
    }
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are supported\n".to_owned());
    }
    match request.uri().path() {
        "/metrics" => scrape_response(metrics.text().await),
        "/health/live" => text(StatusCode::OK, "live\n".to_owned()),
        "/health/ready" => match metrics.probe_ready().await {
            Ok(()) => text(StatusCode::OK, "ready\n".to_owned()),
            Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")),
        },
        _ => text(
            StatusCode::NOT_FOUND,
            "not found; available paths: /metrics, /health/live, /health/ready\n".to_owned(),
        ),
    }
}

fn text(status: StatusCode, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}
