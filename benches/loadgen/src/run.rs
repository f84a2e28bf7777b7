//! Runs a plan from bucket creation to cleanup.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::{Clock, Entropy};
use cairn_s3_client::signature::cached::Key;
use rustls::ClientConfig;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::bucket::Bucket;
use crate::client::{Failure, S3Client};
use crate::endpoint::{Endpoint, InvalidEndpoint};
use crate::payload::Payload;
use crate::plan::{Plan, PlanError};
use crate::progress::ProgressOutput;
use crate::report::Report;
use crate::stats::Stats;
use crate::worker::{Shared, Turn, Worker};

const BUCKET_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error(transparent)]
    Endpoint(#[from] InvalidEndpoint),
    #[error("cannot create or access the bucket at {endpoint}: {failure}")]
    Bucket { endpoint: String, failure: Failure },
    #[error("cannot upload the initial objects to {endpoint}: {failure}")]
    Prepare { endpoint: String, failure: Failure },
}

#[derive(Debug)]
pub struct Outcome {
    pub report: Report,
    /// The bucket that could not be cleaned up, and why.
    pub cleanup_error: Option<(String, Failure)>,
}

#[derive(Debug, Clone)]
pub struct Server {
    pub endpoint: String,
    pub key: Key,
    pub tls: ClientConfig,
}

/// Runs a plan against a server. Cancelling `stop` ends the run early with a partial report.
pub async fn run(
    plan: Plan,
    server: &Server,
    clock: Arc<dyn Clock>,
    entropy: &dyn Entropy,
    progress: ProgressOutput,
    stop: CancellationToken,
) -> Result<Outcome, RunError> {
    let mut session = Session::open(plan, server, clock, entropy, progress, stop).await?;
    let report = session.measure(Turn::Timed).await;
    Ok(Outcome { report, cleanup_error: session.close().await })
}

/// A bucket with its initial objects, and the workers that use it.
pub(crate) struct Session {
    shared: Arc<Shared>,
    endpoint: String,
    setup_client: S3Client,
    workers: Vec<Worker>,
    progress: ProgressOutput,
}

impl Session {
    pub(crate) async fn open(
        plan: Plan,
        server: &Server,
        clock: Arc<dyn Clock>,
        entropy: &dyn Entropy,
        progress: ProgressOutput,
        stop: CancellationToken,
    ) -> Result<Self, RunError> {
        plan.check()?;
        let Server { endpoint, key, tls } = server;
        let address = Endpoint::parse(endpoint)?;
        let client = || S3Client::new(&address, key.clone(), tls.clone(), &plan.region, Arc::clone(&clock));
        let mut setup_client = client();
        let opened = Bucket::open(&mut setup_client, plan.bucket.as_deref(), &plan.region, entropy.next_u64());
        let opened =
            tokio::time::timeout(BUCKET_TIMEOUT.min(plan.timeout), opened).await.unwrap_or(Err(Failure::TimedOut));
        let bucket = opened.map_err(|failure| RunError::Bucket { endpoint: endpoint.to_owned(), failure })?;
        let clients: Vec<S3Client> = (0..plan.concurrency).map(|_| client()).collect();
        let payload = Payload::new(entropy.next_u64());
        let stats = Mutex::new(Stats::default());
        let shared = Arc::new(Shared { plan, payload, bucket, clock, stats, taken: 0.into(), stop });
        let workers: Vec<Worker> = (0u64..)
            .zip(clients)
            .map(|(number, client)| Worker::new(Arc::clone(&shared), client, number, entropy.next_u64()))
            .collect();
        match prepare(workers, &shared, progress).await {
            Ok(workers) => Ok(Self { shared, endpoint: endpoint.clone(), setup_client, workers, progress }),
            Err(failure) => {
                // Cleanup may fail for the same reason. Only the original error is reported.
                drop(clear(&shared, &mut setup_client, progress).await);
                Err(RunError::Prepare { endpoint: endpoint.clone(), failure })
            }
        }
    }

    /// Runs the workers for one measurement turn. They continue where the previous call left off.
    pub(crate) async fn measure(&mut self, turn: Turn) -> Report {
        let Self { shared, workers, .. } = self;
        let start = shared.clock.elapsed();
        shared.taken.store(0, Ordering::Relaxed);
        let run = |mut worker: Worker| async move {
            worker.run(turn, start).await;
            worker
        };
        let mut running: JoinSet<Worker> = workers.drain(..).map(run).collect();
        let finished = async {
            while let Some(ended) = running.join_next().await {
                workers.push(ended.expect("workers neither panic nor are aborted"));
            }
        };
        tokio::select! {
            () = finished => {}
            () = self.progress.report_rates(shared, start) => {}
        }
        let (stats, elapsed) = (std::mem::take(&mut *shared.stats.lock()), shared.clock.elapsed().since(start));
        Report::of(&shared.plan, &self.endpoint, &stats, elapsed, shared.stop.is_cancelled())
    }

    /// Cleans up. Returns the bucket and the reason if that fails.
    pub(crate) async fn close(mut self) -> Option<(String, Failure)> {
        let failure = clear(&self.shared, &mut self.setup_client, self.progress).await.err()?;
        Some((self.shared.bucket.name().to_owned(), failure))
    }
}

async fn prepare(workers: Vec<Worker>, shared: &Arc<Shared>, progress: ProgressOutput) -> Result<Vec<Worker>, Failure> {
    let total = shared.plan.prepared();
    if total == 0 {
        return Ok(workers);
    }
    let bar = progress.bar(total, "uploading initial objects {bar:24} {pos}/{len}");
    let mut preparing = JoinSet::new();
    for mut worker in workers {
        let bar = bar.clone();
        preparing.spawn(async move { worker.prepare(|| bar.inc(1)).await.map(|()| worker) });
    }
    let (mut prepared, mut failed) = (Vec::new(), None);
    while let Some(ended) = preparing.join_next().await {
        match ended.expect("workers neither panic nor are aborted") {
            Ok(worker) => prepared.push(worker),
            // Let the other workers finish their current upload, so that cleanup sees every object.
            Err(failure) => {
                shared.stop.cancel();
                failed.get_or_insert(failure);
            }
        }
    }
    failed.map_or(Ok(prepared), Err)
}

async fn clear(shared: &Shared, client: &mut S3Client, progress: ProgressOutput) -> Result<(), Failure> {
    let bucket = &shared.bucket;
    if shared.plan.keep {
        progress.print(&format!("keeping the objects in bucket {}", bucket.name()));
        return Ok(());
    }
    progress.print("deleting the uploaded objects");
    tokio::time::timeout(BUCKET_TIMEOUT, bucket.clear(client)).await.unwrap_or(Err(Failure::TimedOut)).map(drop)
}
