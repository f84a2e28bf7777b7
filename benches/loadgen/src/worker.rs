//! A client: it sends a request, reads the whole response, records it and repeats.
//!
//! With a fixed request rate, the workers share a schedule. A request's latency includes its wait for a free worker.
//!
//! Objects are numbered. Worker `i` of `n` owns the numbers congruent to `i` modulo `n`, so workers never overwrite or
//! delete each other's objects and need no lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_core::Clock;
use cairn_core::backoff::Backoff;
use cairn_core::clock::MonotonicTime;
use cairn_core::lock::Mutex;
use cairn_s3_client::signature::UNSIGNED;
use cairn_s3_client::{encode_query_value, xml};
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio_util::sync::CancellationToken;

use crate::bucket::Bucket;
use crate::client::{Failure, S3Client, S3Request, root_cause};
use crate::payload::{Mismatch, Payload};
use crate::plan::{Plan, Workload};
use crate::rng::Rng;
use crate::stats::{Kind, Sample, Stats};

/// A worker stops after this many consecutive failures.
const FAILURES_MAX: u32 = 20;

/// The base of the exponential backoff after a failure. Without it, the report would measure how fast the server
/// returns errors.
const BACKOFF_MIN: Duration = Duration::from_millis(40);

const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Attempts to upload each initial object.
const PREPARE_ATTEMPTS: u32 = 4;

#[derive(Debug)]
pub struct Shared {
    pub plan: Plan,
    pub payload: Payload,
    pub bucket: Bucket,
    pub clock: Arc<dyn Clock>,
    pub stats: Mutex<Stats>,
    /// The number of requests that the workers have claimed in this measurement turn.
    pub taken: AtomicU64,
    pub stop: CancellationToken,
}

/// What a measurement covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// The plan's workload for its duration.
    Timed,
    /// One download of each initial object.
    ReadAll,
}

#[derive(Debug)]
pub struct Worker {
    shared: Arc<Shared>,
    client: S3Client,
    rng: Rng,
    /// The existing objects that this worker owns. Only the mixed workload tracks them.
    own: Vec<u64>,
    next: u64,
    /// The next initial object to delete.
    oldest: u64,
    /// The listing's continuation token.
    after: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Put(u64),
    Get(u64),
    Stat(u64),
    Delete(u64),
    List,
    Multipart(u64),
}

impl Step {
    fn kind(self) -> Kind {
        match self {
            Self::Put(_) => Kind::Put,
            Self::Get(_) => Kind::Get,
            Self::Stat(_) => Kind::Stat,
            Self::Delete(_) => Kind::Delete,
            Self::List => Kind::List,
            Self::Multipart(_) => Kind::Multipart,
        }
    }
}

impl Worker {
    pub fn new(shared: Arc<Shared>, client: S3Client, number: u64, seed: u64) -> Self {
        let (step, prepared) = (shared.plan.concurrency as u64, shared.plan.prepared());
        let own = match shared.plan.workload {
            Workload::Mixed => (number..prepared).step_by(step as usize).collect(),
            _ => Vec::new(),
        };
        let next = number + (prepared.saturating_sub(number)).div_ceil(step) * step;
        Self { shared, client, rng: Rng::new(seed), own, next, oldest: number, after: None }
    }

    /// Uploads this worker's share of the initial objects, calling `on_upload` after each.
    pub async fn prepare(&mut self, on_upload: impl Fn()) -> Result<(), Failure> {
        let (mut object, step) = (self.oldest, self.shared.plan.concurrency as u64);
        while object < self.shared.plan.prepared() {
            let mut failures = 0;
            let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
            while let Err(failure) = self.timed(Step::Put(object)).await {
                failures += 1;
                if failures == PREPARE_ATTEMPTS {
                    return Err(failure);
                }
                self.sleep(backoff.next_delay()).await;
            }
            on_upload();
            object += step;
            if self.shared.stop.is_cancelled() {
                break;
            }
        }
        Ok(())
    }

    /// Runs until the end of the turn, or until no work is left.
    pub async fn run(&mut self, turn: Turn, began: MonotonicTime) {
        let shared = Arc::clone(&self.shared);
        let mut failures = 0;
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        while let Some((step, start)) = self.next_request(turn, began).await {
            let outcome = self.timed(step).await;
            let elapsed = shared.clock.elapsed().since(start);
            let count = |change: &dyn Fn(&mut Stats)| {
                change(&mut shared.stats.lock());
            };
            match outcome {
                Ok(done) => {
                    failures = 0;
                    backoff.reset();
                    count(&|stats| stats.succeeded(step.kind(), elapsed, done));
                }
                Err(failure) => {
                    failures += 1;
                    count(&|stats| stats.failed(step.kind(), &failure));
                    if failures == FAILURES_MAX {
                        return;
                    }
                    self.sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Waits until the next request is due. Returns it, and the time from which its latency counts.
    async fn next_request(&mut self, turn: Turn, began: MonotonicTime) -> Option<(Step, MonotonicTime)> {
        let Shared { plan, clock, taken, stop, .. } = &*self.shared;
        let number = taken.fetch_add(1, Ordering::Relaxed);
        let now = clock.elapsed();
        let mut due = plan.rate.map_or(now, |rate| MonotonicTime(began.0 + Duration::from_secs(number) / rate.get()));
        if turn == Turn::Timed && due.max(now).since(began) >= plan.duration {
            // The next request would fall after the end of the turn. Sleep until then, so that the turn lasts its full duration.
            self.sleep(plan.duration.saturating_sub(now.since(began))).await;
            return None;
        }
        if due > now {
            self.sleep(due.since(now)).await;
            // Measure latency from the actual wake-up, so that a late timer is not counted against the server.
            due = clock.elapsed();
        }
        match turn {
            _ if stop.is_cancelled() => None,
            Turn::ReadAll => (number < plan.prepared()).then_some((Step::Get(number), due)),
            Turn::Timed => Some((self.next_step()?, due)),
        }
    }

    async fn sleep(&self, delay: Duration) {
        tokio::select! {
            () = self.shared.stop.cancelled() => {}
            () = tokio::time::sleep(delay) => {}
        }
    }

    fn next_step(&mut self) -> Option<Step> {
        let (plan, prepared) = (&self.shared.plan, self.shared.plan.prepared());
        let step = plan.concurrency as u64;
        let mut fresh = || {
            let object = self.next;
            self.next += step;
            object
        };
        match plan.workload {
            Workload::Put => {
                Some(fresh()).filter(|object| plan.objects.is_none_or(|limit| *object < limit)).map(Step::Put)
            }
            Workload::Multipart => {
                Some(fresh()).filter(|object| plan.objects.is_none_or(|limit| *object < limit)).map(Step::Multipart)
            }
            Workload::Get => Some(Step::Get(self.rng.below(prepared))),
            Workload::Stat => Some(Step::Stat(self.rng.below(prepared))),
            Workload::List => Some(Step::List),
            Workload::Delete => {
                let object = self.oldest;
                self.oldest += step;
                (object < prepared).then_some(Step::Delete(object))
            }
            Workload::Mixed => {
                let mix = plan.mix();
                let drawn = self.rng.below(mix.sum());
                let (get, stat) = (u64::from(mix.get), u64::from(mix.get) + u64::from(mix.stat));
                let put = stat + u64::from(mix.put);
                if self.own.is_empty() || (stat..put).contains(&drawn) {
                    return Some(Step::Put(fresh()));
                }
                let at = self.rng.below(self.own.len() as u64) as usize;
                Some(match drawn {
                    drawn if drawn < get => Step::Get(self.own[at]),
                    drawn if drawn < stat => Step::Stat(self.own[at]),
                    // Forget the object even if the request fails, since it may have been deleted.
                    _ => Step::Delete(self.own.swap_remove(at)),
                })
            }
        }
    }

    async fn timed(&mut self, step: Step) -> Result<Sample, Failure> {
        let limit = self.shared.plan.timeout;
        tokio::time::timeout(limit, self.perform(step)).await.unwrap_or(Err(Failure::TimedOut))
    }

    async fn perform(&mut self, step: Step) -> Result<Sample, Failure> {
        match step {
            Step::Put(object) => {
                let size = self.shared.plan.size;
                let path = self.shared.bucket.path(object);
                self.put(&path, "", object, size).await?;
                if self.shared.plan.workload == Workload::Mixed && object >= self.shared.plan.prepared() {
                    self.own.push(object);
                }
                Ok(Sample { bytes: size, objects: 1, ..Sample::default() })
            }
            Step::Get(object) => self.get(object).await,
            Step::Stat(object) => {
                let path = self.shared.bucket.path(object);
                let head = self.client.send(S3Request::new(Method::HEAD, &path, "")).await?;
                let length = head.headers().get(http::header::CONTENT_LENGTH).and_then(|value| value.to_str().ok());
                if length.and_then(|length| length.parse().ok()) != Some(self.shared.plan.size) {
                    return Err(Mismatch::Length.into());
                }
                Ok(Sample { objects: 1, ..Sample::default() })
            }
            Step::Delete(object) => {
                let path = self.shared.bucket.path(object);
                self.client.send_buffered(S3Request::new(Method::DELETE, &path, "")).await?;
                Ok(Sample { objects: 1, ..Sample::default() })
            }
            Step::List => {
                let page = self.shared.bucket.list(&mut self.client, self.after.take().as_deref()).await?;
                self.after = page.next;
                Ok(Sample { objects: page.keys.len() as u64, ..Sample::default() })
            }
            Step::Multipart(object) => self.multipart(object).await,
        }
    }

    /// Uploads `length` bytes and returns the ETag.
    async fn put(&mut self, path: &str, query: &str, object: u64, length: u64) -> Result<Option<String>, Failure> {
        let payload = &self.shared.payload;
        let signs_body = self.shared.plan.sign_body.unwrap_or(!self.client.uses_tls());
        let signed = signs_body.then(|| payload.sha256(object, length));
        let body = payload.body(object, length);
        let sha256 = signed.as_deref().unwrap_or(UNSIGNED);
        let response = self.client.send(S3Request { body, sha256, ..S3Request::new(Method::PUT, path, query) }).await?;
        let etag = response.headers().get(http::header::ETAG).and_then(|value| value.to_str().ok()).map(str::to_owned);
        drain(response.into_body(), |_| Ok(())).await?;
        Ok(etag)
    }

    async fn get(&mut self, object: u64) -> Result<Sample, Failure> {
        let shared = Arc::clone(&self.shared);
        let (size, verified) = (shared.plan.size, shared.plan.verify);
        let start = shared.clock.elapsed();
        let response = self.client.send(S3Request::new(Method::GET, &shared.bucket.path(object), "")).await?;
        let first_byte = Some(shared.clock.elapsed().since(start));
        let (mut received, mut expected) = (0, shared.payload.body(object, size));
        drain(response.into_body(), |bytes| {
            received += bytes.len() as u64;
            if verified { expected.compare(bytes) } else { Ok(()) }
        })
        .await?;
        if received != size {
            return Err(Mismatch::Length.into());
        }
        Ok(Sample { first_byte, bytes: size, objects: 1, verified })
    }

    async fn multipart(&mut self, object: u64) -> Result<Sample, Failure> {
        let path = self.shared.bucket.path(object);
        let created = self.client.send_buffered(S3Request::new(Method::POST, &path, "uploads=")).await?;
        let upload = xml::text(&created, "UploadId").ok_or(Failure::MalformedResponse("missing UploadId"))?;
        let upload = encode_query_value(&upload);
        let done = self.parts(&path, &upload, object).await;
        if done.is_err() {
            // Abort the upload to free its parts. Only the original error is reported.
            drop(self.client.send_buffered(S3Request::new(Method::DELETE, &path, &format!("uploadId={upload}"))).await);
        }
        done
    }

    async fn parts(&mut self, path: &str, upload: &str, object: u64) -> Result<Sample, Failure> {
        let (size, part_size) = (self.shared.plan.size, self.shared.plan.part_size());
        let mut completion = String::from("<CompleteMultipartUpload>");
        for (number, start) in (1u64..).zip((0..size).step_by(part_size as usize)) {
            let length = part_size.min(size - start);
            let query = format!("partNumber={number}&uploadId={upload}");
            let etag = self.put(path, &query, object + number, length).await?;
            let etag = etag.ok_or(Failure::MalformedResponse("missing ETag"))?;
            completion += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", xml::escape(&etag));
        }
        completion += "</CompleteMultipartUpload>";
        let query = format!("uploadId={upload}");
        let body = crate::payload::RingBody::of(completion.into());
        let request = S3Request { body, sha256: UNSIGNED, ..S3Request::new(Method::POST, path, &query) };
        let response = self.client.send_buffered(request).await?;
        // CompleteMultipartUpload can return an error in a 200 response.
        if let Some(error) = xml::text(&response, "Code") {
            return Err(Failure::Rejected { status: 200, code: error, message: String::new() });
        }
        Ok(Sample { bytes: size, objects: 1, ..Sample::default() })
    }
}

/// Reads a body to its end, so that the connection can be reused.
async fn drain(mut body: Incoming, mut each: impl FnMut(&[u8]) -> Result<(), Mismatch>) -> Result<(), Failure> {
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Failure::Connection(root_cause(&error)))?;
        if let Some(bytes) = frame.data_ref() {
            each(bytes)?;
        }
    }
    Ok(())
}
