//! Coalesces linearizable reads. Readers that arrive while a ReadIndex request is in flight all share the next one; a
//! reader never uses a request sent before it arrived. A sole member needs no request and opens a view immediately.

use std::sync::Arc;

use cairn_core::lock::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Inner;
use crate::client::view::View;
use crate::divergence::difference_from_leader;
use crate::error::ReadError;
use crate::node::Inner as Node;

/// Maximum number of waiting readers. Further reads fail, since a node that far behind cannot serve them.
const WAITING_MAX: usize = 65_536;

type Reply = oneshot::Sender<Result<View, ReadError>>;

#[derive(Debug, Default)]
pub(super) struct ReadQueue {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    waiting: Vec<Reply>,
    in_flight: bool,
}

pub(super) async fn read(client: &Arc<Inner>) -> Result<View, ReadError> {
    let node = &client.node;
    if node.raft.is_sole_member() && !node.failure.has_failed() && !node.tasks.is_stopping() {
        return Ok(View::open(node, &client.current()));
    }
    let (reply, view) = oneshot::channel();
    let start_task = {
        let mut state = client.reads.state.lock();
        if state.waiting.len() >= WAITING_MAX {
            return Err(ReadError::Unavailable("too many reads are waiting; retry later".into()));
        }
        state.waiting.push(reply);
        !std::mem::replace(&mut state.in_flight, true)
    };
    if start_task {
        client.node.tasks.spawn(serve_waiting(client.clone()));
    }
    // The timeout includes the wait for a request that was already in flight.
    match tokio::time::timeout(node.config.request_timeout, view).await {
        Ok(view) => view.unwrap_or(Err(ReadError::Closed)),
        Err(_) => Err(no_quorum(node)),
    }
}

/// Sends ReadIndex requests until no reader is waiting.
async fn serve_waiting(client: Arc<Inner>) {
    loop {
        let waiting = {
            let mut state = client.reads.state.lock();
            if state.waiting.is_empty() {
                state.in_flight = false;
                return;
            }
            std::mem::take(&mut state.waiting)
        };
        let view = view(&client).await;
        // `repeat_n` gives the original view to the last reader, so no clone remains here. Such a clone could still be open when
        // a reader closes the session.
        for (view, reply) in std::iter::repeat_n(view, waiting.len()).zip(waiting) {
            // The reader may have been cancelled.
            drop(reply.send(view));
        }
    }
}

/// Opens one view for all readers that were waiting when this was called.
async fn view(client: &Inner) -> Result<View, ReadError> {
    let node = &client.node;
    let deadline = Instant::now() + node.config.request_timeout;
    let attempt = async {
        let catch_up = async {
            let index = node.leader.read_index_with_retry().await?;
            node.applied.watch().wait_for(|applied| *applied >= index).await.ok().map(drop)
        };
        node.raft.read_barrier(catch_up).await.ok_or_else(stopped)?;
        if let Some(index) = difference_from_leader(node) {
            let reason =
                format!("this node differs from the leader at log index {index}; run `cairn status` on another node");
            return Err(ReadError::Unavailable(reason));
        }
        Ok(View::open(node, &client.current()))
    };
    let result = tokio::select! {
        biased;
        failure = node.failure.wait() => Err(ReadError::Unavailable(failure.to_string())),
        result = attempt => result,
        () = tokio::time::sleep_until(deadline) => Err(no_quorum(node)),
    };
    if result.is_err() && node.tasks.is_stopping() { Err(ReadError::Closed) } else { result }
}

fn no_quorum(node: &Node) -> ReadError {
    ReadError::Unavailable(format!(
        "no quorum: no leader was confirmed within {:?}; run `cairn status`",
        node.config.request_timeout
    ))
}

fn stopped() -> ReadError {
    ReadError::Unavailable("the metadata node has stopped".into())
}
