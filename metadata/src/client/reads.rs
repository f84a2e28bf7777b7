//! Coalesces linearizable reads. Readers that arrive while a ReadIndex request is in flight all share the next one; a
//! reader never uses a request sent before it arrived. A sole member needs no request and opens a view immediately.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Inner;
use crate::error::ReadError;
use crate::node::Inner as Node;
use crate::view::View;

/// Maximum number of waiting readers. Further reads fail, since a node that far behind cannot serve them.
const WAITING_MAX: usize = 65_536;

type Reply = oneshot::Sender<Result<View, ReadError>>;

/// The readers waiting for a view.
#[derive(Debug, Default)]
pub(super) struct Reads {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    waiting: Vec<Reply>,
    asking: bool,
}

impl Reads {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits for the next view.
pub(super) async fn read(client: &Arc<Inner>) -> Result<View, ReadError> {
    let node = &client.node;
    if node.raft.decides_alone() && !node.failure.has_happened() && !node.tasks.are_stopping() {
        return Ok(View::open(node, &client.current()));
    }
    let (reply, view) = oneshot::channel();
    let begin = {
        let mut state = client.reads.state();
        if state.waiting.len() >= WAITING_MAX {
            return Err(ReadError::Unavailable("too many reads are waiting; retry later".into()));
        }
        state.waiting.push(reply);
        !std::mem::replace(&mut state.asking, true)
    };
    if begin {
        client.node.tasks.spawn(ask(client.clone()));
    }
    // The timeout includes the wait for a request that was already in flight.
    match tokio::time::timeout(node.config.deadline, view).await {
        Ok(view) => view.unwrap_or(Err(ReadError::Closed)),
        Err(_) => Err(nobody_leads(node)),
    }
}

/// Sends ReadIndex requests until no reader is waiting.
async fn ask(client: Arc<Inner>) {
    loop {
        let waiting = {
            let mut state = client.reads.state();
            if state.waiting.is_empty() {
                state.asking = false;
                return;
            }
            std::mem::take(&mut state.waiting)
        };
        let view = view(&client).await;
        // The last waiter gets the original. A copy kept here could outlive the session that this waiter closes next.
        for (view, reply) in std::iter::repeat_n(view, waiting.len()).zip(waiting) {
            // The reader may have been cancelled.
            drop(reply.send(view));
        }
    }
}

/// Opens one view for all readers that were waiting when this was called.
async fn view(client: &Inner) -> Result<View, ReadError> {
    let node = &client.node;
    let deadline = Instant::now() + node.config.deadline;
    let attempt = async {
        let reach = async {
            let index = node.leader.until_read_index().await?;
            node.applied.watch().wait_for(|applied| *applied >= index).await.ok().map(drop)
        };
        node.raft.have_reached(reach).await.ok_or_else(stopped)?;
        Ok(View::open(node, &client.current()))
    };
    let answer = tokio::select! {
        biased;
        answer = attempt => answer,
        failure = node.failure.happened() => Err(ReadError::Unavailable(failure.to_string())),
        () = tokio::time::sleep_until(deadline) => Err(nobody_leads(node)),
    };
    if answer.is_err() && node.tasks.are_stopping() { Err(ReadError::Closed) } else { answer }
}

fn nobody_leads(node: &Node) -> ReadError {
    ReadError::Unavailable(format!(
        "no quorum: no leader was confirmed within {:?}; run `cairn status`",
        node.config.deadline
    ))
}

fn stopped() -> ReadError {
    ReadError::Unavailable("the metadata node has stopped".into())
}
