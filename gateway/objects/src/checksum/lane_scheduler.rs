//! Schedules concurrent MD5 streams onto the lanes of the multi-buffer implementation.
//!
//! ```text
//! update --+             +-- lane --> returns when its bytes are hashed; the next queued job takes the lane
//! update --+--> queue ---+-- lane
//! update --+             +-- lane     one worker on the coding pool; another starts only when all lanes are full
//! ```
//!
//! With fewer than [`BATCH_STREAMS_MIN`] active streams, a job starts at once and later jobs join it between rounds.
//! With more, jobs are queued until the lanes can be filled or a caller [needs](ScheduledStream::update) its digest. No
//! caller does while its extent is still being written, so the delay is hidden.
//!
//! A panic propagates to the callers whose streams were in the lanes at the time. Queued jobs still run.

use std::collections::VecDeque;
use std::panic::catch_unwind;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use cairn_erasure::CodingPool;
use cairn_md5::{BLOCK_BYTES, Block, Md5, advance, lanes};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// Blocks hashed per lane before other jobs can join: 64 KiB, so that joining takes less than 0.1 ms.
const BLOCKS_IN_STEP: usize = 1024;

/// The smallest batch worth waiting for. Four streams take little longer than one.
const COMPANY: usize = 4;

/// Batches MD5 streams for multi-buffer hashing. Cheap to clone.
#[derive(Debug, Clone)]
pub struct LaneScheduler {
    pool: CodingPool,
    shared: Arc<Mutex<Waiting>>,
}

/// A stream that is registered with the scheduler until it is dropped.
#[derive(Debug)]
pub struct ScheduledStream(LaneScheduler);

/// The queue is bounded by the number of writes in flight: each caller has reserved its bytes and waits for its result.
#[derive(Debug, Default)]
struct Waiting {
    jobs: VecDeque<Job>,
    /// Workers that are running or about to start.
    running: usize,
    /// Registered streams, with or without a queued job.
    members: usize,
}

impl Waiting {
    /// Whether the jobs in `lanes` and in the queue should be hashed now.
    fn is_time(&self, lanes: &[Job]) -> bool {
        let mut jobs = self.jobs.iter().chain(lanes);
        // Do not wait for the last stream, which is probably receiving data or sending its response.
        let company = self.members.saturating_sub(1).clamp(COMPANY, cairn_md5::lanes());
        self.members < COMPANY || lanes.len() + self.jobs.len() >= company || jobs.any(|job| job.needed.is_cancelled())
    }
}

#[derive(Debug)]
struct Job {
    md5: Md5,
    bytes: Bytes,
    at: usize,
    needed: CancellationToken,
    reply: oneshot::Sender<Md5>,
}

impl Job {
    /// The remaining whole blocks.
    fn blocks(&self) -> &[Block] {
        self.bytes[self.at..].as_chunks().0
    }

    /// Consumes the next `count` blocks and returns them with the stream's state.
    fn next(&mut self, count: usize) -> (&mut Md5, &[Block]) {
        let run = &self.bytes[self.at..].as_chunks().0[..count];
        self.at += count * BLOCK_BYTES;
        (&mut self.md5, run)
    }
}

impl LaneScheduler {
    /// Creates a scheduler whose workers run on `pool`.
    pub fn new(pool: CodingPool) -> Self {
        Self { pool, shared: Arc::default() }
    }

    /// The pool on which the workers run.
    pub fn pool(&self) -> &CodingPool {
        &self.pool
    }

    /// Registers a stream.
    pub fn join(&self) -> ScheduledStream {
        lock(&self.shared).members += 1;
        ScheduledStream(self.clone())
    }

    /// Starts a worker if a batch is ready.
    fn begin(&self) {
        {
            let mut waiting = lock(&self.shared);
            // A queue that fills all lanes gets another worker, because the lanes of the running ones are full too.
            let begin = (waiting.running == 0 && waiting.is_time(&[])) || waiting.jobs.len() >= lanes();
            if waiting.jobs.is_empty() || !begin {
                return;
            }
            waiting.running += 1;
        }
        let (pool, shared) = (self.pool.clone(), Arc::clone(&self.shared));
        // The worker also serves other streams, so it must outlive this caller. Any amount of work may join it, so
        // `usize::MAX` keeps it off the network threads.
        tokio::spawn(async move { pool.run(usize::MAX, move || hash(&shared)).await });
    }
}

impl ScheduledStream {
    /// The pool on which the workers run.
    pub fn pool(&self) -> &CodingPool {
        self.0.pool()
    }

    /// Hashes `bytes` and returns the new state. Cancelling `needed` ends the wait for a full batch. Panics if the
    /// worker panicked.
    pub async fn update(&self, md5: Md5, bytes: Bytes, needed: CancellationToken) -> Md5 {
        let (reply, mut answer) = oneshot::channel();
        lock(&self.0.shared).jobs.push_back(Job { md5, bytes, at: 0, needed: needed.clone(), reply });
        self.0.begin();
        let answered = tokio::select! {
            biased;
            answered = &mut answer => answered,
            () = needed.cancelled() => {
                self.0.begin();
                answer.await
            }
        };
        // The sender is dropped only by a panic. At runtime shutdown, the job stays queued and this task is dropped.
        answered.unwrap_or_else(|_| panic!("the MD5 worker panicked while hashing this stream"))
    }
}

impl Drop for ScheduledStream {
    fn drop(&mut self) {
        lock(&self.0.shared).members -= 1;
    }
}

fn lock(shared: &Mutex<Waiting>) -> MutexGuard<'_, Waiting> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs a worker, restarting it after a panic. This terminates because each panic removes at least one job.
fn hash(shared: &Mutex<Waiting>) {
    while catch_unwind(|| hash_in_step(shared)).is_err() {}
}

/// Hashes while a batch is ready, then requeues unfinished jobs and deregisters the worker.
fn hash_in_step(shared: &Mutex<Waiting>) {
    let width = lanes();
    let mut lanes: Vec<Job> = Vec::with_capacity(width);
    loop {
        {
            let mut waiting = lock(shared);
            if !waiting.is_time(&lanes) {
                lanes.drain(..).rev().for_each(|job| waiting.jobs.push_front(job));
            }
            while waiting.is_time(&lanes)
                && lanes.len() < width
                && let Some(job) = waiting.jobs.pop_front()
            {
                lanes.push(begun(job));
            }
            if lanes.is_empty() {
                waiting.running -= 1;
                return;
            }
        }
        let count = lanes.iter().map(|job| job.blocks().len()).min().unwrap_or(0).min(BLOCKS_IN_STEP);
        let mut streams: Vec<_> = lanes.iter_mut().map(|job| job.next(count)).collect();
        advance(&mut streams);
        for job in lanes.extract_if(.., |job| job.blocks().is_empty()) {
            let Job { mut md5, bytes, at, reply, .. } = job;
            md5.update(&bytes[at..]);
            // The caller may have been cancelled.
            drop(reply.send(md5));
        }
    }
}

/// Completes the stream's partial block, so that the rest of the job is block-aligned.
fn begun(mut job: Job) -> Job {
    let rest = job.md5.align(&job.bytes[job.at..]).len();
    job.at = job.bytes.len() - rest;
    job
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cairn_erasure::testing::bytes_of;
    use futures::future::join_all;
    use tokio::task::JoinHandle;
    use tokio::time::timeout;

    use super::*;

    fn reference(bytes: &[u8]) -> [u8; 16] {
        <md5::Md5 as md5::Digest>::digest(bytes).into()
    }

    const PATIENCE: Duration = Duration::from_secs(60);

    /// Waits for all workers to exit, which happens shortly after their last result.
    async fn at_rest(together: &LaneScheduler) {
        let ended = async {
            while lock(&together.shared).running > 0 {
                tokio::task::yield_now().await;
            }
        };
        timeout(PATIENCE, ended).await.expect("all workers exit");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn concurrent_streams_get_correct_digests() {
        for pool in [CodingPool::per_core(), CodingPool::inline()] {
            let together = LaneScheduler::new(pool);
            let streams = (0..23u64).map(|number| {
                let member = together.join();
                tokio::spawn(async move {
                    let bytes = bytes_of(number, (number * 77_777 % 400_003) as usize);
                    let (mut md5, mut rest) = (Md5::default(), bytes.clone());
                    let cut = 1 + (number * 31_337 % 150_000) as usize;
                    while !rest.is_empty() {
                        let now = rest.split_to(cut.min(rest.len()));
                        let needed = CancellationToken::new();
                        if number % 3 == 0 || rest.is_empty() {
                            needed.cancel();
                        } else {
                            tokio::spawn({
                                let needed = needed.clone();
                                async move {
                                    tokio::time::sleep(Duration::from_micros(cut as u64 % 1000)).await;
                                    needed.cancel();
                                }
                            });
                        }
                        md5 = member.update(md5, now, needed).await;
                    }
                    assert_eq!(md5.finish(), reference(&bytes), "stream {number}");
                })
            });
            join_all(streams).await.into_iter().for_each(|joined| joined.unwrap());
            at_rest(&together).await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn worker_panic_reaches_caller_and_scheduler_recovers() {
        for pool in [CodingPool::per_core(), CodingPool::inline()] {
            let together = LaneScheduler::new(pool);
            let endless = Md5::overflowing();
            let asked = tokio::spawn({
                let member = together.join();
                async move { member.update(endless, bytes_of(1, 100_000), CancellationToken::new()).await }
            });
            let answered = timeout(PATIENCE, asked).await.expect("the caller observes the panic");
            assert!(answered.unwrap_err().is_panic());
            at_rest(&together).await;
            let bytes = bytes_of(2, 1_000_000);
            let member = together.join();
            let md5 = member.update(Md5::default(), bytes.clone(), CancellationToken::new());
            let md5 = timeout(PATIENCE, md5).await;
            assert_eq!(md5.expect("the next one is hashed").finish(), reference(&bytes));
        }
    }

    #[tokio::test]
    async fn short_update_runs_on_pool() {
        let pool = CodingPool::new(std::num::NonZeroUsize::MIN);
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let mut busy = Box::pin(pool.run(usize::MAX, move || ended.recv().is_err()));
        assert!(futures::poll!(&mut busy).is_pending());
        let (member, bytes) = (LaneScheduler::new(pool.clone()).join(), bytes_of(1, 100));
        let mut md5 = Box::pin(member.update(Md5::default(), bytes.clone(), CancellationToken::new()));
        timeout(Duration::from_millis(50), &mut md5).await.expect_err("the only pool thread is busy");
        drop(end);
        assert_eq!(md5.await.finish(), reference(&bytes));
    }

    #[tokio::test]
    async fn cancelled_caller_does_not_affect_other_streams() {
        let together = LaneScheduler::new(CodingPool::per_core());
        let gone = tokio::spawn({
            let member = together.join();
            async move { member.update(Md5::default(), bytes_of(1, 5_000_000), CancellationToken::new()).await }
        });
        tokio::task::yield_now().await;
        gone.abort();
        let bytes = bytes_of(2, 1_000_000);
        let md5 = together.join().update(Md5::default(), bytes.clone(), CancellationToken::new()).await;
        assert_eq!(md5.finish(), reference(&bytes));
    }

    /// With four streams, three jobs stay queued until the fourth arrives or one digest is needed.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn jobs_wait_for_full_batch_or_needed_digest() {
        let together = LaneScheduler::new(CodingPool::per_core());
        let members: Vec<Arc<ScheduledStream>> = (0..COMPANY).map(|_| Arc::new(together.join())).collect();
        let bytes = bytes_of(3, 300_000);
        let update = |number: usize, needed: &CancellationToken| {
            let (member, bytes, needed) = (members[number].clone(), bytes.clone(), needed.clone());
            tokio::spawn(async move { member.update(Md5::default(), bytes, needed).await })
        };
        let waits = async |count| {
            while lock(&together.shared).jobs.len() < count {
                tokio::task::yield_now().await;
            }
            assert_eq!(lock(&together.shared).running, 0, "no worker has started");
        };
        let done = async |update: JoinHandle<Md5>| {
            assert_eq!(timeout(PATIENCE, update).await.unwrap().unwrap().finish(), reference(&bytes));
        };
        let needed: [CancellationToken; 3] = Default::default();
        let [first, second, third] = std::array::from_fn(|number| update(number, &needed[number]));
        timeout(PATIENCE, waits(3)).await.expect("all three wait");
        needed[1].cancel();
        done(second).await;
        at_rest(&together).await;
        needed.iter().for_each(CancellationToken::cancel);
        done(first).await;
        done(third).await;
        at_rest(&together).await;
        let nobody_hurries = CancellationToken::new();
        for update in [0, 1, 2, 3].map(|number| update(number, &nobody_hurries)) {
            done(update).await;
        }
    }
}
