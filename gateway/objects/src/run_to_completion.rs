//! A cancellation-safe future: the work completes even if the caller is dropped.
//!
//! The work runs in the caller's task, which saves the two wakeups that spawning it would cost. It moves to a task of its own
//! only if the caller is dropped first, for example when a client disconnects.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tokio::runtime::Handle;

pub(crate) struct RunToCompletion<T: Send + 'static>(Option<BoxFuture<'static, T>>);

impl<T: Send + 'static> RunToCompletion<T> {
    /// The work starts when it is first polled.
    pub(crate) fn new(work: impl Future<Output = T> + Send + 'static) -> Self {
        Self(Some(Box::pin(work)))
    }
}

impl<T: Send + 'static> Future for RunToCompletion<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        // Taken out while it is polled, so that work that panicked is not spawned on drop.
        let mut work = self.0.take().expect("polled after completion");
        let done = work.as_mut().poll(context);
        if done.is_pending() {
            self.0 = Some(work);
        }
        done
    }
}

impl<T: Send + 'static> Drop for RunToCompletion<T> {
    fn drop(&mut self) {
        // If there is no runtime, the process is shutting down, and the work is dropped.
        if let (Some(work), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(work);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn caller_receives_result() {
        let (sender, receiver) = oneshot::channel::<u64>();
        let mut work = RunToCompletion::new(async { receiver.await.unwrap() + 1 });
        assert_eq!((&mut work).now_or_never(), None);
        sender.send(6).unwrap();
        assert_eq!(work.await, 7);
    }

    #[tokio::test]
    async fn work_completes_after_caller_is_dropped() {
        let (sender, receiver) = oneshot::channel::<u64>();
        let (done, result) = oneshot::channel();
        let mut work = RunToCompletion::new(async { done.send(receiver.await.unwrap() + 1).unwrap() });
        assert_eq!((&mut work).now_or_never(), None);
        drop(work);
        sender.send(6).unwrap();
        assert_eq!(result.await, Ok(7));
    }
}
