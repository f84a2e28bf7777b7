//! Sends batches of traces to the collector, on a thread of its own so that encoding never occupies a request's worker.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::Entropy;
use cairn_core::clock::SystemClock;
use cairn_core::entropy::{SeededEntropy, SystemEntropy};
use cairn_core::task::restarting;
use cairn_gateway::TraceSampler;
use cairn_http_client::{HttpClient, HttpError};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::otlp::encode;
use crate::otlp::queue::{Queue, Trace};
use crate::otlp::sampler::Sampler;

/// How long a trace waits for its batch to fill.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);

const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The delays before the retries of a batch.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];

/// How long the queued traces may delay the exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

const RESPONSE_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, thiserror::Error)]
enum ExportError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("the response has status {0}")]
    Status(StatusCode),
}

impl ExportError {
    /// Whether the OTLP specification allows a retry after this error.
    fn is_retryable(&self) -> bool {
        match self {
            Self::Http(error) => !matches!(error, HttpError::TooLarge(_)),
            Self::Status(status) => matches!(status.as_u16(), 429 | 502..=504),
        }
    }
}

#[derive(Debug)]
pub struct Collector {
    pub client: HttpClient,
    /// Includes the path `/v1/traces`.
    pub url: Uri,
    pub headers: HeaderMap,
    /// The `service.name` of the spans.
    pub service: String,
}

impl Collector {
    async fn post(&self, body: Bytes) -> Result<(), ExportError> {
        let mut request = Request::new(body);
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.url.clone();
        *request.headers_mut() = self.headers.clone();
        request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        let status = self.client.send(request, EXPORT_TIMEOUT, RESPONSE_BYTES_MAX).await?.status();
        if status.is_success() { Ok(()) } else { Err(ExportError::Status(status)) }
    }

    async fn export(&self, batch: Vec<Trace>, stop: &CancellationToken) -> Result<(), ExportError> {
        let body = Bytes::from(encode::export_request(&self.service, &batch));
        drop(batch);
        for delay in RETRY_DELAYS {
            match self.post(body.clone()).await {
                Err(error) if error.is_retryable() => stop.run_until_cancelled(sleep(delay)).await.unwrap_or_default(),
                result => return result,
            }
        }
        self.post(body).await
    }

    /// Exports batches as they become due. After `stop`, exports all of them and returns.
    async fn run(&self, queue: &Queue, stop: &CancellationToken) {
        let mut is_failing = false;
        loop {
            tokio::select! {
                () = stop.cancelled() => {}
                () = queue.batch_ready.notified() => {}
                () = sleep(BATCH_INTERVAL) => {}
            }
            let (stopping, batch) = (stop.is_cancelled(), queue.take_batch());
            let spans = batch.iter().map(Trace::span_count).sum();
            match (spans, stopping) {
                (0, true) => return,
                (0, false) => continue,
                _ => {}
            }
            let result = self.export(batch, stop).await;
            if result.is_ok() { &queue.exported_spans } else { &queue.dropped_spans }.inc_by(spans);
            match &result {
                Err(error) if !is_failing => {
                    tracing::warn!(%error, url = %self.url, "cannot export traces; they are dropped until the collector accepts them");
                }
                Ok(()) if is_failing => tracing::info!(url = %self.url, "the collector accepts traces again"),
                _ => {}
            }
            is_failing = result.is_err();
        }
    }
}

/// The exporter's thread. Dropping this exports the queued traces and ends the thread, so keep it until the gateway has stopped.
#[derive(Debug)]
pub struct Exporter {
    sampler: Arc<Sampler>,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl Exporter {
    pub fn start(collector: Collector, percent: u8) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (queue, stop) = (Arc::<Queue>::default(), CancellationToken::new());
        // Use a seeded generator, because the system's would cost each request a system call.
        let entropy = SeededEntropy::new(SystemEntropy.next_u64());
        let sampler = Arc::new(Sampler { percent, queue: Arc::clone(&queue), clock: SystemClock::start(), entropy });
        let stopped = stop.clone();
        let exporting = async move {
            let expired = async {
                stopped.cancelled().await;
                sleep(FLUSH_TIMEOUT).await;
            };
            tokio::select! {
                () = restarting("trace export", stopped.cancelled(), || collector.run(&queue, &stopped)) => {}
                () = expired => tracing::warn!(url = %collector.url, "traces were lost at shutdown: the collector is too slow"),
            }
        };
        let thread = std::thread::Builder::new().name("otlp".into()).spawn(move || {
            runtime.block_on(exporting);
            // A name lookup that hangs must not delay the exit.
            runtime.shutdown_background();
        })?;
        Ok(Self { sampler, stop, thread: Some(thread) })
    }

    pub fn sampler(&self) -> Arc<dyn TraceSampler> {
        self.sampler.clone()
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        self.stop.cancel();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the trace exporter panicked");
        }
    }
}
