//! Streams that are hashed at the same time, in step.
//!
//! ```text
//! update --+                      +-- lane --> answered when its bytes are through; the next that waits takes its place
//! update --+--> those that wait --+-- lane
//! update --+                      +-- lane     one job of the coding pool; another one only when these are full
//! ```
//! Where few streams are under way nobody waits for company: whoever comes is hashed at once, and those who come meanwhile join a
//! moment later. Where there are [more](COMPANY), bytes wait until the lanes are as full as they get, or until somebody [needs](ScheduledStream::update)
//! a digest: while an extent is being written nobody does.
//!
//! A panic is that of the callers whose streams were in step just then; who waits for a lane gets one all the same.

use std::collections::VecDeque;
use std::panic::catch_unwind;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use cairn_erasure::CodingPool;
use cairn_md5::{BLOCK_BYTES, Block, Md5, advance, lanes};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// How many blocks are taken before somebody may join: 64 KiB, so that joining takes less than a tenth of a millisecond.
const BLOCKS_IN_STEP: usize = 1024;

/// So many are worth waiting for: together they take little longer than one.
const COMPANY: usize = 4;

/// Hashes streams together. Cheap to clone.
#[derive(Debug, Clone)]
pub struct LaneScheduler {
    pool: CodingPool,
    shared: Arc<Mutex<Waiting>>,
}

/// One of the streams that may meet others, until it is dropped.
#[derive(Debug)]
pub struct ScheduledStream(LaneScheduler);

/// The bytes of callers hold their own memory, and a caller waits for its answer: so there are as many as there are writes.
#[derive(Debug, Default)]
struct Waiting {
    jobs: VecDeque<Job>,
    /// How many jobs of the pool are hashing, or about to.
    running: usize,
    /// How many streams are under way, whether there is something of them to hash or not.
    members: usize,
}

impl Waiting {
    /// Whether these and those that wait are to be hashed now.
    fn is_time(&self, lanes: &[Job]) -> bool {
        let mut jobs = self.jobs.iter().chain(lanes);
        // All but one, who is receiving his bytes or hearing his answer.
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
    /// What is left of its bytes, in whole blocks.
    fn blocks(&self) -> &[Block] {
        self.bytes[self.at..].as_chunks().0
    }

    /// The stream and its next blocks, which are taken herewith.
    fn next(&mut self, count: usize) -> (&mut Md5, &[Block]) {
        let run = &self.bytes[self.at..].as_chunks().0[..count];
        self.at += count * BLOCK_BYTES;
        (&mut self.md5, run)
    }
}

impl LaneScheduler {
    /// Hashes on this pool.
    pub fn new(pool: CodingPool) -> Self {
        Self { pool, shared: Arc::default() }
    }

    /// Where it hashes.
    pub fn pool(&self) -> &CodingPool {
        &self.pool
    }

    /// A stream that is under way from now on.
    pub fn join(&self) -> ScheduledStream {
        lock(&self.shared).members += 1;
        ScheduledStream(self.clone())
    }

    /// Begins to hash when it is time.
    fn begin(&self) {
        {
            let mut waiting = lock(&self.shared);
            // As many as fill the lanes wait although somebody is hashing: the others are full too.
            let begin = (waiting.running == 0 && waiting.is_time(&[])) || waiting.jobs.len() >= lanes();
            if waiting.jobs.is_empty() || !begin {
                return;
            }
            waiting.running += 1;
        }
        let (pool, shared) = (self.pool.clone(), Arc::clone(&self.shared));
        // A task of its own: it hashes for others too, and must not end with this caller. However little waits now, there is no
        // bound to what may join, so it is never for a thread of the network.
        tokio::spawn(async move { pool.run(usize::MAX, move || hash(&shared)).await });
    }
}

impl ScheduledStream {
    /// Where it hashes.
    pub fn pool(&self) -> &CodingPool {
        self.0.pool()
    }

    /// The stream's MD5 after the next bytes, soon after it is `needed` at the latest. Panics where the job that hashed it has.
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
        // Where the runtime shuts down before it is hashed it waits in the queue, and whoever asked goes with the runtime.
        answered.unwrap_or_else(|_| panic!("the job that hashed this stream has panicked, and said why"))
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

/// Hashes until nobody waits. What panics has taken at least one stream off the queue, so this comes to an end.
fn hash(shared: &Mutex<Waiting>) {
    while catch_unwind(|| hash_in_step(shared)).is_err() {}
}

/// Hashes for as long as it is time, and is not running any more then. What is left waits again.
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
            // A caller that has gone is not missed.
            drop(reply.send(md5));
        }
    }
}

/// A job that has got a lane: what a block lacks comes first, so that it can go in step.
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

    /// Far more than anything here takes.
    const PATIENCE: Duration = Duration::from_secs(60);

    /// Whoever hashes ends; that is a moment after the last answer.
    async fn at_rest(together: &LaneScheduler) {
        let ended = async {
            while lock(&together.shared).running > 0 {
                tokio::task::yield_now().await;
            }
        };
        timeout(PATIENCE, ended).await.expect("whoever hashed has ended");
    }

    /// Streams of any lengths and cuts, all at once: each gets its own digest.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn every_stream_gets_its_own_digest_whoever_it_meets() {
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
    async fn a_panic_is_that_of_its_callers_and_nobody_waits_for_ever() {
        for pool in [CodingPool::per_core(), CodingPool::inline()] {
            let together = LaneScheduler::new(pool);
            let endless = Md5::overflowing();
            let asked = tokio::spawn({
                let member = together.join();
                async move { member.update(endless, bytes_of(1, 100_000), CancellationToken::new()).await }
            });
            let answered = timeout(PATIENCE, asked).await.expect("who asked hears of it");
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
    async fn the_short_end_of_a_stream_is_hashed_by_the_pool_like_all_that_may_join_it() {
        let pool = CodingPool::new(std::num::NonZeroUsize::MIN);
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let mut busy = Box::pin(pool.run(usize::MAX, move || ended.recv().is_err()));
        assert!(futures::poll!(&mut busy).is_pending());
        let (member, bytes) = (LaneScheduler::new(pool.clone()).join(), bytes_of(1, 100));
        let mut md5 = Box::pin(member.update(Md5::default(), bytes.clone(), CancellationToken::new()));
        timeout(Duration::from_millis(50), &mut md5).await.expect_err("the pool has no thread for it yet");
        drop(end);
        assert_eq!(md5.await.finish(), reference(&bytes));
    }

    #[tokio::test]
    async fn nothing_is_lost_when_a_caller_goes() {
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

    /// Four streams: what three of them have waits, until the fourth comes or one of the three is in a hurry.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn many_wait_for_company_until_somebody_needs_a_digest() {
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
            assert_eq!(lock(&together.shared).running, 0, "nobody hashes yet");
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
