//! The standard library's locks, without poisoning.
//!
//! A request or a background task that panics does not stop the process (see [`crate::task`]), so it must not make a lock
//! unusable for all others. Code that holds a guard keeps the data valid wherever it can panic.
//!
//! A lock that every request takes limits the throughput on many cores, even if it is only taken for reading. Such data belongs
//! in a [`ShardedRwLock`] or in [`Shards`]. A test finds these locks with [`trace`].

use std::cell::RefCell;
use std::panic::Location;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{self, PoisonError, TryLockError};
pub use std::sync::{MutexGuard, RwLockReadGuard, RwLockWriteGuard};

use crossbeam_utils::CachePadded;
use crossbeam_utils::sync::{ShardedLock, ShardedLockReadGuard, ShardedLockWriteGuard};

const SHARDS: usize = 16;

/// Whether [`trace`] was ever called. Only tests call it, so other processes never pay for an access to `TRACE`.
static WAS_TRACED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static TRACE: RefCell<Option<Vec<Acquisition>>> = const { RefCell::new(None) };
}

#[derive(Debug, Clone, Copy)]
pub struct Acquisition {
    /// Identifies the lock for as long as it exists.
    pub address: usize,
    pub caller: &'static Location<'static>,
}

/// Returns the [`Mutex`]es and [`RwLock`]s that this thread acquires while it waits for `work`.
pub async fn trace(work: impl Future<Output = ()>) -> Vec<Acquisition> {
    WAS_TRACED.store(true, Ordering::Relaxed);
    TRACE.set(Some(Vec::new()));
    work.await;
    TRACE.take().expect("the runtime has one thread")
}

#[inline]
#[track_caller]
fn record<T>(lock: &T) {
    #[cold]
    fn push(acquisition: Acquisition) {
        // Ignore a failure: the thread-local variables may already be destroyed.
        TRACE.try_with(|trace| trace.borrow_mut().iter_mut().for_each(|all| all.push(acquisition))).unwrap_or_default();
    }
    if WAS_TRACED.load(Ordering::Relaxed) {
        push(Acquisition { address: std::ptr::from_ref(lock).addr(), caller: Location::caller() });
    }
}

#[derive(Debug, Default)]
pub struct Mutex<T>(sync::Mutex<T>);

impl<T> Mutex<T> {
    pub const fn new(value: T) -> Self {
        Self(sync::Mutex::new(value))
    }

    #[inline]
    #[track_caller]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        record(self);
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `None` if the lock is held.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        match self.0.try_lock() {
            Ok(guard) => Some(guard),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn into_inner(self) -> T {
        self.0.into_inner().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Default)]
pub struct RwLock<T>(sync::RwLock<T>);

impl<T> RwLock<T> {
    pub const fn new(value: T) -> Self {
        Self(sync::RwLock::new(value))
    }

    #[inline]
    #[track_caller]
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        record(self);
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    #[inline]
    #[track_caller]
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        record(self);
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// For data that is mostly read. A reader locks only its thread's shard, and a writer locks all.
#[derive(Debug, Default)]
pub struct ShardedRwLock<T>(ShardedLock<T>);

impl<T> ShardedRwLock<T> {
    pub fn new(value: T) -> Self {
        Self(ShardedLock::new(value))
    }

    pub fn read(&self) -> ShardedLockReadGuard<'_, T> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn write(&self) -> ShardedLockWriteGuard<'_, T> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Separately locked values. Each thread changes its own shard, which few other threads use.
#[derive(Debug)]
pub struct Shards<T>(Box<[CachePadded<sync::Mutex<T>>]>);

#[derive(Debug, Clone, Copy)]
pub struct ShardId(usize);

impl ShardId {
    pub fn of_this_thread() -> Self {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static OWN: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS);
        Self(OWN.with(|own| *own))
    }
}

impl<T> Shards<T> {
    pub fn new(initial: impl Fn() -> T) -> Self {
        Self((0..SHARDS).map(|_| sync::Mutex::new(initial()).into()).collect())
    }

    pub fn lock(&self, shard: ShardId) -> MutexGuard<'_, T> {
        self.0[shard.0].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks all shards. The caller must not already hold one.
    pub fn lock_all(&self) -> Vec<MutexGuard<'_, T>> {
        (0..SHARDS).map(|shard| self.lock(ShardId(shard))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_stay_usable_after_a_panic() {
        let mutex = Mutex::new(1);
        let rw_lock = RwLock::new(2);
        let outcome = std::panic::catch_unwind(|| {
            let _guards = (mutex.lock(), rw_lock.write());
            panic!("with both locks held");
        });
        assert!(outcome.is_err());
        assert_eq!(*mutex.lock(), 1);
        assert_eq!(*rw_lock.read(), 2);
    }
}
