//! Linearizable views, coalesced: while one question to the leader is under way, those who ask gather, and the next
//! question is for all of them. A question that was asked before somebody came is never his answer. A voter without any
//! other member has nobody to ask: there a view is opened at once.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Inner;
use crate::error::ReadError;
use crate::node::Inner as Node;
use crate::view::View;

/// How many may wait for views. More are told to come back: a node that far behind serves nobody.
const WAITING_MAX: usize = 65_536;

type Reply = oneshot::Sender<Result<View, ReadError>>;

/// Who waits for a view.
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
            return Err(ReadError::Unavailable("too many reads are waiting".into()));
        }
        state.waiting.push(reply);
        !std::mem::replace(&mut state.asking, true)
    };
    if begin {
        client.node.tasks.spawn(ask(client.clone()));
    }
    // Who came while a question was under way that nobody answered has waited for that one, too.
    match tokio::time::timeout(node.config.deadline, view).await {
        Ok(view) => view.unwrap_or(Err(ReadError::Closed)),
        Err(_) => Err(nobody_leads(node)),
    }
}

/// Asks for as long as somebody waits.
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
            // Whoever went away needs no view.
            drop(reply.send(view));
        }
    }
}

/// One view for all that waited when this was called.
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
