//! Schedules concurrent MD5 streams onto the lanes of the multi-buffer implementation.
//!
//! ```text
//! update --+             +-- lane --> returns when its bytes are hashed; the next queued job takes the lane
//! update --+--> queue ---+-- lane
//! update --+             +-- lane     a worker on the coding pool
//! ```
//!
//! A stream is hashed fastest when it has a core to itself, so the streams are spread over workers on up to half of the cores.
//! Further workers start only when all lanes are full.
//!
//! With fewer than [`BATCH_STREAMS_MIN`] active streams per worker, a job starts at once, and later jobs join it between rounds.
//! With more streams, jobs wait until they fill the lanes, or until a caller [needs](ScheduledStream::update) its digest. That
//! wait adds no latency, because a caller needs the digest only after its extent has been written.
//!
//! A panic propagates to the callers whose streams were in the lanes at the time. Queued jobs still run.

use std::collections::VecDeque;
use std::panic::catch_unwind;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_erasure::CodingPool;
use cairn_md5::{BLOCK_BYTES, Block, Md5, advance, lanes};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// The blocks that a worker hashes per lane before it admits new jobs. They are 64 KiB, so a job waits less than 0.1 ms.
const BLOCKS_PER_ROUND: usize = 1024;

/// The smallest batch worth waiting for. Four streams take little longer than one.
const BATCH_STREAMS_MIN: usize = 4;

/// Batches MD5 streams for multi-buffer hashing. Cheap to clone.
#[derive(Debug, Clone)]
pub struct LaneScheduler {
    pool: CodingPool,
    shared: Arc<Mutex<Queue>>,
}

/// A stream that is registered with the scheduler until it is dropped.
#[derive(Debug)]
pub struct ScheduledStream(LaneScheduler);

/// The queue is bounded by the number of writes in flight: each caller has reserved its bytes and waits for its result.
#[derive(Debug)]
struct Queue {
    jobs: VecDeque<HashRequest>,
    /// Workers that are running or about to start.
    running: usize,
    /// Registered streams, with or without a queued job.
    streams: usize,
    /// The number of workers over which the streams are spread.
    workers: usize,
}

impl Queue {
    fn streams_per_worker(&self) -> usize {
        self.streams.div_ceil(self.workers).max(1)
    }

    /// Whether the jobs in `lanes` and in the queue should be hashed now.
    fn is_ready(&self, lanes: &[HashRequest]) -> bool {
        let mut jobs = self.jobs.iter().chain(lanes);
        // Expect a job from all streams but one, because one is usually busy receiving data or sending its response.
        let batch_size = (self.streams_per_worker() - 1).clamp(BATCH_STREAMS_MIN, cairn_md5::lanes());
        self.streams_per_worker() < BATCH_STREAMS_MIN
            || lanes.len() + self.jobs.len() >= batch_size
            || jobs.any(|job| job.needed.is_cancelled())
    }
}

#[derive(Debug)]
struct HashRequest {
    md5: Md5,
    bytes: Bytes,
    offset: usize,
    needed: CancellationToken,
    reply: oneshot::Sender<Md5>,
}

impl HashRequest {
    fn blocks(&self) -> &[Block] {
        self.bytes[self.offset..].as_chunks().0
    }

    /// Consumes the next `count` blocks and returns them with the stream's state.
    fn take_blocks(&mut self, count: usize) -> (&mut Md5, &[Block]) {
        let run = &self.bytes[self.offset..].as_chunks().0[..count];
        self.offset += count * BLOCK_BYTES;
        (&mut self.md5, run)
    }
}

impl LaneScheduler {
    pub fn new(pool: CodingPool) -> Self {
        let queue = Queue { jobs: VecDeque::new(), running: 0, streams: 0, workers: (pool.width() / 2).max(1) };
        Self { pool, shared: Arc::new(Mutex::new(queue)) }
    }

    pub fn pool(&self) -> &CodingPool {
        &self.pool
    }

    pub fn register(&self) -> ScheduledStream {
        self.shared.lock().streams += 1;
        ScheduledStream(self.clone())
    }

    fn start_worker_if_ready(&self) {
        {
            let mut queue = self.shared.lock();
            // Exceed `workers` if the queued jobs alone would fill all lanes, because the running workers are then saturated.
            let should_start = (queue.running < queue.workers && queue.is_ready(&[])) || queue.jobs.len() >= lanes();
            if queue.jobs.is_empty() || !should_start {
                return;
            }
            queue.running += 1;
        }
        let (pool, shared) = (self.pool.clone(), Arc::clone(&self.shared));
        // Spawn the worker, because it also serves other streams and must outlive this caller. Its amount of work is unknown, so
        // pass `usize::MAX` as the size, or the pool would run it inline on a network thread.
        tokio::spawn(async move { pool.run(usize::MAX, move || run_worker(&shared)).await });
    }
}

impl ScheduledStream {
    pub fn pool(&self) -> &CodingPool {
        self.0.pool()
    }

    /// Hashes `bytes` and returns the new state. The job may wait for others to share a batch with; cancel `needed` to make it
    /// start at once. Panics if the worker panicked.
    pub async fn update(&self, md5: Md5, bytes: Bytes, needed: CancellationToken) -> Md5 {
        let (reply, mut receiver) = oneshot::channel();
        self.0.shared.lock().jobs.push_back(HashRequest { md5, bytes, offset: 0, needed: needed.clone(), reply });
        self.0.start_worker_if_ready();
        let result = tokio::select! {
            biased;
            result = &mut receiver => result,
            () = needed.cancelled() => {
                self.0.start_worker_if_ready();
                receiver.await
            }
        };
        // Only a panic in the worker drops the sender. A runtime shutdown does not: it leaves the job queued and drops this task.
        result.unwrap_or_else(|_| panic!("the MD5 worker panicked while hashing this stream"))
    }
}

impl Drop for ScheduledStream {
    fn drop(&mut self) {
        self.0.shared.lock().streams -= 1;
    }
}

/// Runs a worker, restarting it after a panic. This terminates because each panic removes at least one job.
fn run_worker(shared: &Mutex<Queue>) {
    while catch_unwind(|| hash_batches(shared)).is_err() {}
}

/// Hashes while a batch is ready, then requeues unfinished jobs and deregisters the worker.
fn hash_batches(shared: &Mutex<Queue>) {
    let mut lanes: Vec<HashRequest> = Vec::with_capacity(lanes());
    loop {
        {
            let mut queue = shared.lock();
            if !queue.is_ready(&lanes) {
                lanes.drain(..).rev().for_each(|job| queue.jobs.push_front(job));
            }
            while queue.is_ready(&lanes)
                && lanes.len() < queue.streams_per_worker().min(cairn_md5::lanes())
                && let Some(job) = queue.jobs.pop_front()
            {
                lanes.push(align_job(job));
            }
            if lanes.is_empty() {
                queue.running -= 1;
                return;
            }
        }
        let count = lanes.iter().map(|job| job.blocks().len()).min().unwrap_or(0).min(BLOCKS_PER_ROUND);
        let mut streams: Vec<_> = lanes.iter_mut().map(|job| job.take_blocks(count)).collect();
        advance(&mut streams);
        for job in lanes.extract_if(.., |job| job.blocks().is_empty()) {
            let HashRequest { mut md5, bytes, offset, reply, .. } = job;
            md5.update(&bytes[offset..]);
            // The caller may have been cancelled.
            drop(reply.send(md5));
        }
    }
}

/// Completes the stream's partial block, so that the rest of the job is block-aligned.
fn align_job(mut job: HashRequest) -> HashRequest {
    let rest = job.md5.align(&job.bytes[job.offset..]).len();
    job.offset = job.bytes.len() - rest;
    job
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cairn_test_support::memory_drives::seeded_bytes;
    use futures::future::join_all;
    use tokio::task::JoinHandle;
    use tokio::time::timeout;

    use super::*;

    fn reference(bytes: &[u8]) -> [u8; 16] {
        <md5::Md5 as md5::Digest>::digest(bytes).into()
    }

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Waits for all workers to exit, which happens shortly after their last result.
    async fn wait_until_idle(scheduler: &LaneScheduler) {
        let ended = async {
            while scheduler.shared.lock().running > 0 {
                tokio::task::yield_now().await;
            }
        };
        timeout(TIMEOUT, ended).await.expect("all workers exit");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn concurrent_streams_get_correct_digests() {
        for pool in
            [CodingPool::new(2.try_into().unwrap()), CodingPool::new(6.try_into().unwrap()), CodingPool::inline()]
        {
            let scheduler = LaneScheduler::new(pool);
            let streams = (0..23u64).map(|number| {
                let stream = scheduler.register();
                tokio::spawn(async move {
                    let bytes = seeded_bytes(number, (number * 77_777 % 400_003) as usize);
                    let (mut md5, mut rest) = (Md5::default(), bytes.clone());
                    let piece_len = 1 + (number * 31_337 % 150_000) as usize;
                    while !rest.is_empty() {
                        let piece = rest.split_to(piece_len.min(rest.len()));
                        let needed = CancellationToken::new();
                        if number % 3 == 0 || rest.is_empty() {
                            needed.cancel();
                        } else {
                            tokio::spawn({
                                let needed = needed.clone();
                                async move {
                                    tokio::time::sleep(Duration::from_micros(piece_len as u64 % 1000)).await;
                                    needed.cancel();
                                }
                            });
                        }
                        md5 = stream.update(md5, piece, needed).await;
                    }
                    assert_eq!(md5.finish(), reference(&bytes), "stream {number}");
                })
            });
            join_all(streams).await.into_iter().for_each(|joined| joined.unwrap());
            wait_until_idle(&scheduler).await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn worker_panic_reaches_caller_and_scheduler_recovers() {
        for pool in
            [CodingPool::new(2.try_into().unwrap()), CodingPool::new(6.try_into().unwrap()), CodingPool::inline()]
        {
            let scheduler = LaneScheduler::new(pool);
            let overflowing = Md5::overflowing();
            let caller = tokio::spawn({
                let stream = scheduler.register();
                async move { stream.update(overflowing, seeded_bytes(1, 100_000), CancellationToken::new()).await }
            });
            let result = timeout(TIMEOUT, caller).await.expect("the caller observes the panic");
            assert!(result.unwrap_err().is_panic());
            wait_until_idle(&scheduler).await;
            let bytes = seeded_bytes(2, 1_000_000);
            let stream = scheduler.register();
            let md5 = stream.update(Md5::default(), bytes.clone(), CancellationToken::new());
            let md5 = timeout(TIMEOUT, md5).await;
            assert_eq!(md5.expect("the next one is hashed").finish(), reference(&bytes));
        }
    }

    #[tokio::test]
    async fn short_update_runs_on_pool() {
        let pool = CodingPool::new(std::num::NonZeroUsize::MIN);
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let mut busy = Box::pin(pool.run(usize::MAX, move || ended.recv().is_err()));
        assert!(futures::poll!(&mut busy).is_pending());
        let (stream, bytes) = (LaneScheduler::new(pool.clone()).register(), seeded_bytes(1, 100));
        let mut md5 = Box::pin(stream.update(Md5::default(), bytes.clone(), CancellationToken::new()));
        timeout(Duration::from_millis(50), &mut md5).await.expect_err("the only pool thread is busy");
        drop(end);
        assert_eq!(md5.await.finish(), reference(&bytes));
    }

    #[tokio::test]
    async fn cancelled_caller_does_not_affect_other_streams() {
        let scheduler = LaneScheduler::new(CodingPool::per_core());
        let cancelled = tokio::spawn({
            let stream = scheduler.register();
            async move { stream.update(Md5::default(), seeded_bytes(1, 5_000_000), CancellationToken::new()).await }
        });
        tokio::task::yield_now().await;
        cancelled.abort();
        let bytes = seeded_bytes(2, 1_000_000);
        let md5 = scheduler.register().update(Md5::default(), bytes.clone(), CancellationToken::new()).await;
        assert_eq!(md5.finish(), reference(&bytes));
    }

    #[tokio::test]
    async fn streams_get_a_worker_each_while_half_of_the_cores_are_free() {
        let scheduler = LaneScheduler::new(CodingPool::new(8.try_into().unwrap()));
        let streams: Vec<ScheduledStream> = (0..6).map(|_| scheduler.register()).collect();
        let bytes = seeded_bytes(4, 300_000);
        let updates =
            streams.iter().map(|stream| stream.update(Md5::default(), bytes.clone(), CancellationToken::new()));
        let mut updates = Box::pin(futures::future::join_all(updates));
        assert!(futures::poll!(&mut updates).is_pending());
        assert_eq!(scheduler.shared.lock().running, 4);
        for md5 in updates.await {
            assert_eq!(md5.finish(), reference(&bytes));
        }
    }

    /// With four streams, three jobs stay queued until the fourth arrives or one digest is needed.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn jobs_wait_for_full_batch_or_needed_digest() {
        let scheduler = LaneScheduler::new(CodingPool::new(2.try_into().unwrap()));
        let streams: Vec<Arc<ScheduledStream>> =
            (0..BATCH_STREAMS_MIN).map(|_| Arc::new(scheduler.register())).collect();
        let bytes = seeded_bytes(3, 300_000);
        let update = |number: usize, needed: &CancellationToken| {
            let (stream, bytes, needed) = (streams[number].clone(), bytes.clone(), needed.clone());
            tokio::spawn(async move { stream.update(Md5::default(), bytes, needed).await })
        };
        let waits = async |count| {
            while scheduler.shared.lock().jobs.len() < count {
                tokio::task::yield_now().await;
            }
            assert_eq!(scheduler.shared.lock().running, 0, "no worker has started");
        };
        let done = async |update: JoinHandle<Md5>| {
            assert_eq!(timeout(TIMEOUT, update).await.unwrap().unwrap().finish(), reference(&bytes));
        };
        let needed: [CancellationToken; 3] = Default::default();
        let [first, second, third] = std::array::from_fn(|number| update(number, &needed[number]));
        timeout(TIMEOUT, waits(3)).await.expect("all three wait");
        needed[1].cancel();
        done(second).await;
        wait_until_idle(&scheduler).await;
        needed.iter().for_each(CancellationToken::cancel);
        done(first).await;
        done(third).await;
        wait_until_idle(&scheduler).await;
        let never_needed = CancellationToken::new();
        for update in [0, 1, 2, 3].map(|number| update(number, &never_needed)) {
            done(update).await;
        }
    }
}
