//! Runs encoding and hashing on blocking threads, so that they do not stall network tasks.

use std::future::pending;
use std::num::NonZeroUsize;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::Duration;

use cairn_core::units::MIB;
use cairn_core::waits::{self, Queue};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio_util::task::AbortOnDropHandle;

/// Work up to this size runs inline: it takes about ten microseconds, as long as a round trip to another thread.
pub const INLINE_BYTES_MAX: usize = 64 * 1024;

/// Jobs up to this size have their own slots, so that a batch of small objects does not queue behind large objects.
const SHORT_BYTES_MAX: usize = 1024 * 1024;

/// Limits the number of concurrent coding jobs. Clones share the limit.
///
/// More jobs than cores would only compete for memory bandwidth. A job never starts another job, so no task waits for a
/// slot while holding one (invariant 14).
#[derive(Debug, Clone)]
pub struct CodingPool {
    width: NonZeroUsize,
    slots: Arc<Semaphore>,
    short_slots: Arc<Semaphore>,
    mode: Mode,
}

#[derive(Debug, Clone, Copy)]
enum Mode {
    Threads,
    Inline,
    /// A job holds its slot for this duration per MiB, and then runs inline.
    Timed(Duration),
}

impl CodingPool {
    pub fn new(jobs: NonZeroUsize) -> Self {
        let slots = || Arc::new(Semaphore::new(jobs.get()));
        Self { width: jobs, slots: slots(), short_slots: slots(), mode: Mode::Threads }
    }

    pub fn per_core() -> Self {
        Self::new(available_parallelism().unwrap_or(NonZeroUsize::MIN))
    }

    /// A pool without threads, for deterministic simulation.
    pub fn inline() -> Self {
        Self { mode: Mode::Inline, ..Self::new(NonZeroUsize::MIN) }
    }

    /// A pool without threads whose jobs take simulated time, to show how throughput depends on the number of cores.
    pub fn simulated(cores: NonZeroUsize, time_per_mib: Duration) -> Self {
        Self { mode: Mode::Timed(time_per_mib), ..Self::new(cores) }
    }

    /// The number of long jobs that run at once.
    pub fn width(&self) -> usize {
        self.width.get()
    }

    /// Runs `work`, inline or on a blocking thread depending on `bytes`. Dropping the future does not cancel work that
    /// has started; its slot is released when it finishes.
    pub async fn run<T: Send + 'static>(&self, bytes: usize, work: impl FnOnce() -> T + Send + 'static) -> T {
        let slots = match self.mode {
            Mode::Threads if bytes > SHORT_BYTES_MAX => self.slots.clone(),
            Mode::Threads if bytes > INLINE_BYTES_MAX => self.short_slots.clone(),
            Mode::Timed(time_per_mib) if bytes < usize::MAX => {
                let _slot = self.slots.acquire().await;
                tokio::time::sleep(time_per_mib.mul_f64(bytes as f64 / MIB as f64)).await;
                return work();
            }
            _ => return work(),
        };
        let job = match slots.clone().try_acquire_owned() {
            Ok(slot) => spawn_job(slot, work).await,
            // No slot is free, so wait for one in a separate task. A caller such as a hedged read may stop polling this future,
            // which would then be granted a slot and never use it.
            Err(_) => {
                let wait = waits::begin(Queue::Coding);
                let waiting = tokio::spawn(async move {
                    let slot = slots.acquire_owned().await.expect("the semaphore is never closed");
                    drop(wait);
                    spawn_job(slot, work).await
                });
                AbortOnDropHandle::new(waiting).await.flatten()
            }
        };
        match job {
            Ok(done) => done,
            Err(error) => match error.try_into_panic() {
                Ok(panic) => resume_unwind(panic),
                // The runtime is shutting down and will drop this task.
                Err(_) => pending().await,
            },
        }
    }
}

fn spawn_job<T: Send + 'static>(
    slot: OwnedSemaphorePermit,
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    spawn_blocking(move || {
        let done = work();
        drop(slot);
        done
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn concurrency_is_limited_to_slots() {
        let pool = CodingPool::new(NonZeroUsize::new(2).unwrap());
        let (running, most) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let jobs = (0..64).map(|number| {
            let (running, most) = (running.clone(), most.clone());
            pool.run(INLINE_BYTES_MAX + 1, move || {
                most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                std::hint::black_box(blake3::hash(&vec![0; 100_000]));
                running.fetch_sub(1, Ordering::SeqCst);
                number
            })
        });
        assert_eq!(join_all(jobs).await, (0..64).collect::<Vec<_>>());
        assert!((1..=2).contains(&most.load(Ordering::SeqCst)));
    }

    #[tokio::test]
    async fn short_job_does_not_wait_for_a_long_one() {
        let pool = CodingPool::new(NonZeroUsize::MIN);
        let (sender, receiver) = std::sync::mpsc::channel();
        let long = pool.run(SHORT_BYTES_MAX + 1, move || receiver.recv_timeout(Duration::from_secs(30)));
        let short = pool.run(SHORT_BYTES_MAX, move || sender.send(()));
        assert_eq!(futures::join!(long, short), (Ok(()), Ok(())));
    }

    /// A hedged read stops polling the slow read, which may be queued for a slot.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn unpolled_waiter_does_not_block_others() {
        let pool = CodingPool::new(NonZeroUsize::MIN);
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let busy = tokio::spawn({
            let pool = pool.clone();
            async move { pool.run(INLINE_BYTES_MAX + 1, move || ended.recv().is_err()).await }
        });
        while pool.short_slots.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        let mut unpolled = pin!(pool.run(INLINE_BYTES_MAX + 1, || "first"));
        assert!(futures::poll!(unpolled.as_mut()).is_pending(), "the job is queued");
        drop(end);
        assert!(busy.await.unwrap());
        let next = timeout(Duration::from_secs(30), pool.run(INLINE_BYTES_MAX + 1, || "second"));
        assert_eq!(next.await, Ok("second"));
        assert_eq!(unpolled.await, "first");
    }

    #[tokio::test]
    async fn small_jobs_and_inline_pool_run_on_caller_thread() {
        let calling_thread = std::thread::current().id();
        let current_thread = || std::thread::current().id();
        assert_eq!(CodingPool::per_core().run(INLINE_BYTES_MAX, current_thread).await, calling_thread);
        assert_eq!(CodingPool::inline().run(usize::MAX, current_thread).await, calling_thread);
        assert_ne!(CodingPool::per_core().run(INLINE_BYTES_MAX + 1, current_thread).await, calling_thread);
    }

    #[tokio::test]
    #[should_panic(expected = "broken invariant")]
    async fn job_panic_propagates_to_caller() {
        CodingPool::per_core().run(INLINE_BYTES_MAX + 1, || panic!("broken invariant")).await
    }
}
