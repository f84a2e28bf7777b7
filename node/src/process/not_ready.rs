//! Responds with 503 while a node starts. The S3 and console addresses are bound from the beginning, and unanswered
//! connections would make the node appear hung. The liveness check succeeds, so that a node is not restarted while it waits.
//!
//! Once its log is open, the node also serves the diagnostics that need no quorum, because it may wait a long time for
//! one.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::api::node::Node;
use cairn_admin_api::api::quorum::NoQuorumReport;
use cairn_core::admission::Slots;
use cairn_core::task::essential;
use cairn_gateway::diagnostics::{self, LocalCaller};
use cairn_gateway::tls::Tls;
use cairn_gateway::{HealthCheck, SignatureContext};
use cairn_metadata::MetadataNode;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::{Row as _, RowError};
use http::{HeaderValue, Request, Response, StatusCode, header, request};
use http_body_util::{Either, Full};
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::metrics::listener::scrape_response;
use crate::metrics::not_serving;
use crate::start::phase::{Phase, StartingNode, Startup};
use crate::status::quorum::{LocalState, report_body};

/// The limit on open connections. At the limit, a new one closes the oldest connection of the IP address that has the most.
const CONNECTIONS_MAX: usize = 256;

const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// How long a connection may last, including a TLS handshake and a probe of the other nodes.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Port {
    /// The S3 port or the console's port. On these, the path `/metrics` is not the metrics endpoint.
    Clients,
    Metrics,
}

/// Serves on a node's listeners until the result is dropped. The listeners run in separate tasks, so that liveness probes get a
/// response while the caller is blocked opening the drives.
pub fn spawn(
    s3: Option<&TcpListener>,
    console: Option<&TcpListener>,
    metrics: Option<&TcpListener>,
    tls: Option<&Arc<Tls>>,
    startup: &Arc<Startup>,
) -> std::io::Result<JoinSet<Infallible>> {
    let mut tasks = JoinSet::new();
    for (listener, port) in [(s3, Port::Clients), (console, Port::Clients), (metrics, Port::Metrics)] {
        let Some(listener) = listener.map(super::restart::duplicate_listener).transpose()? else { continue };
        let tls = tls.filter(|_| port == Port::Clients).cloned();
        let startup = startup.clone();
        tasks.spawn(essential("listener", async move { serve(&listener, port, tls, startup).await }));
    }
    Ok(tasks)
}

/// Serves until dropped.
async fn serve(listener: &TcpListener, port: Port, tls: Option<Arc<Tls>>, startup: Arc<Startup>) -> Infallible {
    let slots = Slots::new(CONNECTIONS_MAX);
    let mut connections = JoinSet::new();
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        let serving = serve_connection(stream, port, tls.clone(), startup.clone());
        connections.spawn(slots.run(peer.ip().into(), async move {
            if let Err(error) =
                tokio::time::timeout(CONNECTION_TIMEOUT, serving).await.unwrap_or_else(|elapsed| Err(elapsed.into()))
            {
                tracing::debug!(%error, "a connection failed during startup");
            }
        }));
    }
}

async fn serve_connection(
    stream: TcpStream,
    port: Port,
    tls: Option<Arc<Tls>>,
    startup: Arc<Startup>,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let service = service_fn(move |request: Request<Incoming>| {
        let health = HealthCheck::from_request(&request);
        let (phase, (head, body)) = (startup.phase(), request.into_parts());
        let bodiless = body.is_end_stream();
        let is_scrape = port == Port::Metrics && head.uri.path() == "/metrics";
        async move {
            let diagnosis = match (health, &phase) {
                (Some(check), _) => Some(check.respond(async { Err(phase.message().into_owned()) }).await),
                (None, Phase::Quorum(starting_node)) if diagnostics::is_match(&head) => {
                    diagnose(starting_node, &head, bodiless).await
                }
                (None, Phase::Halted { .. }) if is_scrape => {
                    return Ok(scrape_response(not_serving::halted()).map(Either::Right));
                }
                (None, Phase::Quorum(starting_node)) if is_scrape => match report(starting_node).await {
                    Ok(report) if report.quorum.is_lost() => {
                        return Ok(scrape_response(not_serving::without_quorum(report.problems)).map(Either::Right));
                    }
                    Ok(_) | Err(_) => None,
                },
                _ => None,
            };
            let response = diagnosis.map(|response| response.map(Either::Left));
            Ok::<_, Infallible>(response.unwrap_or_else(|| starting(&phase).map(Either::Right)))
        }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).keep_alive(false);
    match tls {
        None => builder.serve_connection(TokioIo::new(stream), service).await?,
        Some(tls) => builder.serve_connection(TokioIo::new(tls.accept(stream).await?), service).await?,
    }
    Ok(())
}

/// The response to a diagnostic request. Returns `None`, so that the client gets the usual 503, if the cluster probably has a
/// leader: other nodes can then give a better report.
async fn diagnose(
    starting_node: &StartingNode,
    head: &request::Parts,
    bodiless: bool,
) -> Option<diagnostics::Response> {
    let StartingNode { store, secret_cipher, clock, .. } = starting_node;
    let node = &store.node;
    let context = SignatureContext { bodiless, region: None, now: clock.wall() };
    let caller = diagnostics::authenticate(head, context, &node.local_rows(), secret_cipher);
    match caller {
        LocalCaller::Root => {}
        _ if !is_bootstrapped(node) => return None,
        LocalCaller::Unverified if head.headers.contains_key(header::AUTHORIZATION) => return None,
        LocalCaller::Rejected | LocalCaller::Unverified => return Some(diagnostics::denied()),
    }
    let has_leader = |nodes: &[Node]| node.status().leader.is_some() || nodes.iter().any(Node::is_alive);
    match report(starting_node).await {
        Ok(report) if !report.quorum.is_lost() && has_leader(&report.nodes) => None,
        report => Some(diagnostics::reported(report_body(report))),
    }
}

async fn report(starting_node: &StartingNode) -> Result<NoQuorumReport, RowError> {
    let StartingNode { store, cluster_view, drives, local_drives, clock, .. } = starting_node;
    LocalState { node: &store.node, cluster_view, drives, local_drives, clock: &**clock, ready: false }.report().await
}

/// Whether the local rows contain the cluster, and with it a root key. A node that is still joining does not have them yet.
fn is_bootstrapped(node: &MetadataNode) -> bool {
    matches!(ClusterRow::get(&node.local_rows(), &()), Ok(Some(_)))
}

fn starting(phase: &Phase) -> Response<Full<Bytes>> {
    let document = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>ServiceUnavailable</Code><Message>{}</Message></Error>",
        phase.message()
    );
    let mut response = Response::new(Full::new(Bytes::from(document)));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    // A browser reloads the page until the console is served.
    headers.insert(header::REFRESH, HeaderValue::from_static("2"));
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn request_during_startup_gets_503() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let client = async {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"PUT /b/k HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc").await.unwrap();
            let mut text = String::new();
            stream.read_to_string(&mut text).await.unwrap();
            text
        };
        tokio::select! {
            never = serve(&listener, Port::Clients, None, Arc::default()) => match never {},
            text = client => {
                assert!(text.starts_with("HTTP/1.1 503") && text.contains("<Code>ServiceUnavailable</Code>"), "{text}");
                assert!(text.to_lowercase().contains("connection: close"), "{text}");
            }
        }
    }

    #[tokio::test]
    async fn halted_node_serves_metrics_only_on_the_metrics_port() {
        let s3 = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let metrics = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let startup = Arc::<Startup>::default();
        startup.enter(Phase::Halted { node: cairn_core::NodeId(1), index: cairn_core::LogIndex(7) });
        let _serving = spawn(Some(&s3), None, Some(&metrics), None, &startup).unwrap();
        for (listener, expected) in [(&s3, "HTTP/1.1 503"), (&metrics, "cairn_halted 1"), (&metrics, "cairn_ready 0")] {
            let mut stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
            let mut text = String::new();
            stream.read_to_string(&mut text).await.unwrap();
            assert!(text.contains(expected), "{text}");
        }
    }

    #[tokio::test]
    async fn starting_node_is_live_but_not_ready() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let client = async {
            for (request, status) in [
                ("GET /health/live", 200),
                ("HEAD /minio/health/live", 200),
                ("GET /health/ready", 503),
                ("GET /minio/health/cluster", 503),
                ("GET /minio/health/cluster?maintenance=true", 412),
                ("PUT /health/live", 503),
            ] {
                let (mut stream, mut text) = (TcpStream::connect(address).await.unwrap(), String::new());
                stream.write_all(format!("{request} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).await.unwrap();
                stream.read_to_string(&mut text).await.unwrap();
                assert!(text.starts_with(&format!("HTTP/1.1 {status}")), "{request}: {text}");
            }
        };
        tokio::select! {
            never = serve(&listener, Port::Clients, None, Arc::default()) => match never {},
            () = client => {}
        }
    }
}
