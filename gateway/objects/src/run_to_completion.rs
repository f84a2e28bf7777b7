//! Work that somebody waits for, and that is finished even if he goes away.
//!
//! It runs in the task that waits: nobody has to be woken to begin it, and nobody to hear of its end. Only where the waiting ends
//! first, as it does when a client vanishes, the work goes on in a task of its own.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tokio::runtime::Handle;

/// Work under way; nothing once it is done.
pub(crate) struct RunToCompletion<T: Send + 'static>(Option<BoxFuture<'static, T>>);

impl<T: Send + 'static> RunToCompletion<T> {
    /// Begins when it is waited for.
    pub(crate) fn new(work: impl Future<Output = T> + Send + 'static) -> Self {
        Self(Some(Box::pin(work)))
    }
}

impl<T: Send + 'static> Future for RunToCompletion<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        // Taken out meanwhile: what has panicked is not gone on with.
        let mut work = self.0.take().expect("nobody waits again for what is done");
        let done = work.as_mut().poll(context);
        if done.is_pending() {
            self.0 = Some(work);
        }
        done
    }
}

impl<T: Send + 'static> Drop for RunToCompletion<T> {
    fn drop(&mut self) {
        // Without a runtime everything has ended.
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
    async fn who_waits_has_the_result() {
        let (go, gone) = oneshot::channel::<u64>();
        let mut work = RunToCompletion::new(async { gone.await.unwrap() + 1 });
        assert_eq!((&mut work).now_or_never(), None);
        go.send(6).unwrap();
        assert_eq!(work.await, 7);
    }

    #[tokio::test]
    async fn what_nobody_waits_for_any_more_is_finished() {
        let (go, gone) = oneshot::channel::<u64>();
        let (done, result) = oneshot::channel();
        let mut work = RunToCompletion::new(async { done.send(gone.await.unwrap() + 1).unwrap() });
        assert_eq!((&mut work).now_or_never(), None);
        drop(work);
        go.send(6).unwrap();
        assert_eq!(result.await, Ok(7));
    }
}
