//! A deterministic watch channel. Waiters are woken in FIFO order, so that a simulation is reproducible from its seed.
//! Tokio's `watch` distributes waiters randomly over eight lists.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

use crate::lock::{RwLock, RwLockReadGuard};

pub fn channel<T>(current: T) -> (Sender<T>, Receiver<T>) {
    let sender = Sender::new(current);
    let receiver = sender.subscribe();
    (sender, receiver)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("watch channel closed")]
pub struct Closed;

struct Shared<T> {
    value: RwLock<Value<T>>,
    changed: Notify,
    senders: AtomicUsize,
    receivers: AtomicUsize,
}

struct Value<T> {
    version: u64,
    current: T,
}

impl<T> Shared<T> {
    fn read(&self) -> RwLockReadGuard<'_, Value<T>> {
        self.value.read()
    }
}

/// A borrowed value. It blocks senders, so hold it only briefly.
pub struct Ref<'a, T>(RwLockReadGuard<'a, Value<T>>);

impl<T> Deref for Ref<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.current
    }
}

impl<T: fmt::Debug> fmt::Debug for Ref<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.current.fmt(f)
    }
}

pub struct Sender<T>(Arc<Shared<T>>);

impl<T> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender").finish_non_exhaustive()
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::Relaxed);
        Self(self.0.clone())
    }
}

impl<T: Default> Default for Sender<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Sender<T> {
    pub fn new(current: T) -> Self {
        Self(Arc::new(Shared {
            value: RwLock::new(Value { version: 0, current }),
            changed: Notify::new(),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
        }))
    }

    /// Creates a receiver that has already seen the current value.
    pub fn subscribe(&self) -> Receiver<T> {
        self.0.receivers.fetch_add(1, Ordering::Relaxed);
        Receiver { seen: self.0.read().version, shared: self.0.clone() }
    }

    pub fn borrow(&self) -> Ref<'_, T> {
        Ref(self.0.read())
    }

    pub fn has_receivers(&self) -> bool {
        self.0.receivers.load(Ordering::Acquire) > 0
    }

    pub fn replace(&self, current: T) {
        self.send_if_modified(|value| {
            *value = current;
            true
        });
    }

    /// Modifies the value in place, and notifies receivers if the closure returns true.
    pub fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let mut value = self.0.value.write();
        let changed = modify(&mut value.current);
        if changed {
            value.version += 1;
        }
        drop(value);
        if changed {
            self.0.changed.notify_waiters();
        }
        changed
    }
}

pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
}

impl<T> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver").field("seen", &self.seen).finish_non_exhaustive()
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.shared.receivers.fetch_add(1, Ordering::Relaxed);
        Self { shared: self.shared.clone(), seen: self.seen }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Ordering::AcqRel);
    }
}

impl<T> Receiver<T> {
    pub fn borrow(&self) -> Ref<'_, T> {
        Ref(self.shared.read())
    }

    /// Borrows the value and marks it as seen.
    pub fn borrow_and_update(&mut self) -> Ref<'_, T> {
        let value = self.shared.read();
        self.seen = value.version;
        Ref(value)
    }

    /// Whether the current value has not been seen by this receiver.
    pub fn has_changed(&self) -> bool {
        self.shared.read().version != self.seen
    }

    pub fn mark_seen(&mut self) {
        self.seen = self.shared.read().version;
    }

    /// Waits for a value that this receiver has not seen.
    pub async fn changed(&mut self) -> Result<(), Closed> {
        loop {
            // Register before checking the version, so that no notification is lost.
            let changed = self.shared.changed.notified();
            let version = self.shared.read().version;
            if version != self.seen {
                self.seen = version;
                return Ok(());
            }
            if self.shared.senders.load(Ordering::Acquire) == 0 {
                return Err(Closed);
            }
            changed.await;
        }
    }

    pub async fn wait_for(&mut self, predicate: impl Fn(&T) -> bool) -> Result<T, Closed>
    where
        T: Clone,
    {
        loop {
            {
                let current = self.borrow_and_update();
                if predicate(&current) {
                    return Ok(current.clone());
                }
            }
            self.changed().await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::lock::Mutex;

    #[tokio::test]
    async fn receiver_sees_latest_value_once() {
        let (sender, mut receiver) = channel(1);
        assert_eq!(*receiver.borrow(), 1);
        sender.replace(2);
        sender.replace(3);
        receiver.changed().await.unwrap();
        assert_eq!(*receiver.borrow(), 3);
        assert!(!sender.send_if_modified(|_| false));
        let mut later = sender.clone().subscribe();
        sender.replace(4);
        later.mark_seen();
        receiver.changed().await.unwrap();
        drop(sender);
        assert_eq!(receiver.changed().await, Err(Closed));
        assert_eq!(later.changed().await, Err(Closed));
        assert_eq!(receiver.wait_for(|value| *value == 4).await, Ok(4));
        assert_eq!(receiver.wait_for(|value| *value == 5).await, Err(Closed));
    }

    #[tokio::test(start_paused = true)]
    async fn waiters_wake_in_fifo_order() {
        let sender = Sender::new(0);
        let order = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = Vec::new();
        for number in 0..100 {
            let (mut receiver, order) = (sender.subscribe(), order.clone());
            tasks.push(tokio::spawn(async move {
                receiver.wait_for(|value| *value == 2).await.unwrap();
                order.lock().push(number);
            }));
        }
        assert!(sender.has_receivers());
        // Let every task start waiting, in spawn order.
        tokio::time::sleep(Duration::from_millis(1)).await;
        sender.replace(1);
        tokio::time::sleep(Duration::from_millis(1)).await;
        sender.replace(2);
        for task in tasks {
            task.await.unwrap();
        }
        assert_eq!(*order.lock(), (0..100).collect::<Vec<_>>());
        assert!(!sender.has_receivers());
    }
}
