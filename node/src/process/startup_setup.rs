//! Applies `--apply`, `--default-buckets` and `--seed` before the node serves S3, so that a client that waits for readiness finds its buckets.
//!
//! The requests are signed with the root key and passed to the gateway without a socket, so TLS and the listen address do not matter.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use cairn_admin_api::client::{ClientError, HttpRequest};
use cairn_apply::{Setup, Transport};
use cairn_core::BucketName;
use cairn_gateway::Gateway;
use cairn_gateway::frontend::{Peer, read_response};
use cairn_http_client::{HttpError, Reach};
use cairn_s3_client::signature::{self, Signer};
use cairn_s3_client::{S3Access, S3Client, S3Transport};
use cairn_state_machine::rows::standby::Site;
use futures::future::BoxFuture;
use http::header;
use http_body_util::Full;

use crate::config::node::NodeConfig;
use crate::process::takeover;
use crate::process::temporary::Seed;
use crate::start::NodeRuntime;
use crate::terminal;

/// How many times the setup is tried while the cluster is unavailable, for example during an election.
const ATTEMPTS_MAX: usize = 30;
const RETRY_DELAY: Duration = Duration::from_secs(1);

const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// Names the server in error messages.
const ENDPOINT: &str = "this node";

/// Reads and validates the setup. Call it before anything is created.
pub fn load(config: &NodeConfig) -> anyhow::Result<Setup> {
    let mut setup = config.apply.as_deref().map(Setup::read).transpose()?.unwrap_or_default();
    for name in &config.default_buckets {
        setup.add_bucket(&BucketName::new(name.trim()).with_context(|| format!("default bucket {name:?}"))?);
    }
    Ok(setup)
}

/// Applies the setup and empties it, so that an in-process restart does not repeat it. After an error or `interrupt`, the node is
/// stopped and not returned.
pub async fn apply(
    runtime: NodeRuntime,
    setup: &mut Setup,
    seed: Option<Seed>,
    is_takeover: bool,
    interrupt: impl Future<Output = ()>,
) -> anyhow::Result<Option<NodeRuntime>> {
    let applying = async {
        if Site::write_refusal(&runtime.client().read_stale())?.is_some() {
            tracing::info!("this site is not the primary, so it applies no setup of its own");
            return Ok(());
        }
        if is_takeover {
            takeover::complete(&runtime).await?;
        }
        apply_with_retries(&runtime, setup).await?;
        match seed {
            Some(seed) => seed.upload(&root_client(&runtime)?).await,
            None => Ok(()),
        }
    };
    let is_applied = tokio::select! {
        biased;
        applied = Box::pin(applying) => applied.map(|()| true),
        () = interrupt => Ok(false),
    };
    if let Ok(true) = is_applied {
        *setup = Setup::default();
        return Ok(Some(runtime));
    }
    runtime.begin_shutdown(None, true, async {}).await;
    let stopped = runtime.stop().await;
    is_applied?;
    stopped?;
    Ok(None)
}

/// Applies the setup, and retries while the cluster is unavailable. A server that is full or read-only starts without the setup,
/// because it must still serve reads, and the deletes that free space.
async fn apply_with_retries(runtime: &NodeRuntime, setup: &Setup) -> anyhow::Result<()> {
    let mut attempts = 1;
    while !setup.is_empty() {
        let error = match setup.apply(runtime, false).await {
            Ok(report) => {
                report.warnings.iter().for_each(|warning| terminal::notice(format_args!("setup: {warning}")));
                terminal::notice(format_args!("setup: {}", report.summary()));
                break;
            }
            Err(error) => error,
        };
        match error.source.status() {
            status if status == Some(507) || runtime.metadata().read_only().is_some() => {
                terminal::notice(format_args!("starting without the setup: {error}"));
                break;
            }
            // After a change of the cluster secret, each node of a paired site replaces the site key at its start. This node has
            // signed with its own, and another node, whose key came later, applies the setup.
            Some(403) if Site::read(&runtime.client().read_stale())?.is_some() => {
                terminal::notice(format_args!("starting without the setup: {error}"));
                break;
            }
            Some(500 | 503) if attempts < ATTEMPTS_MAX => tracing::warn!(%error, "cannot apply the setup; retrying"),
            _ => anyhow::bail!("cannot apply the setup: {error}"),
        }
        attempts += 1;
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(())
}

impl Transport for NodeRuntime {
    fn send<'a>(&'a self, request: &'a HttpRequest) -> BoxFuture<'a, Result<Bytes, ClientError>> {
        Box::pin(async move {
            let HttpRequest { method, path, query, body, .. } = request;
            let failed = |reason: String| ClientError::Unreachable { endpoint: ENDPOINT.to_owned(), reason };
            let (key, now) = (self.credentials(), self.admin.status().clock.wall());
            let signed =
                signature::Request { method: method.as_str(), host: "localhost", path, query, body: Some(body) };
            let request = Signer::new(&key.access_key, &key.secret_key)
                .build("", signed, &[], now)
                .header(header::CONTENT_LENGTH, body.len());
            let request = request.body(body.clone()).map_err(|error| failed(error.to_string()))?;
            let response = InProcess(self.gateway().clone()).send(request).await;
            let (head, body) = response.map_err(|error| failed(error.to_string()))?.into_parts();
            if head.status.is_success() {
                Ok(body)
            } else {
                Err(ClientError::from_response(ENDPOINT, head.status, &body))
            }
        })
    }
}

fn root_client(runtime: &NodeRuntime) -> anyhow::Result<S3Client> {
    let key = runtime.credentials().clone();
    let access = S3Access { access_key: key.access_key, secret_key: key.secret_key.into(), ..S3Access::default() };
    let client = S3Client::new("http://localhost", access, Reach::Public, runtime.admin.status().clock.clone())?;
    Ok(client.with_transport(Some(Arc::new(InProcess(runtime.gateway().clone())))))
}

#[derive(Debug)]
struct InProcess(Gateway);

impl S3Transport for InProcess {
    fn send(&self, mut request: http::Request<Bytes>) -> BoxFuture<'_, Result<http::Response<Bytes>, HttpError>> {
        request.headers_mut().insert(header::USER_AGENT, header::HeaderValue::from_static("cairn-startup"));
        request.extensions_mut().insert(Peer::new(Ipv4Addr::LOCALHOST.into(), true));
        Box::pin(async move {
            let (head, body) = self.0.handle(request.map(Full::new)).await.into_parts();
            let body = read_response(body, Default::default(), RESPONSE_BYTES_MAX).await;
            Ok(http::Response::from_parts(head, body.map_err(|error| HttpError::Transport(error.to_string()))?))
        })
    }
}
