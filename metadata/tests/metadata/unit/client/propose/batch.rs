//! Tests of `client::propose::batch`.

use std::sync::Arc;

use cairn_core::{LogIndex, SessionId};
use cairn_metadata::client::propose::batch::{BatchBuilder, LINGER_BATCH_MIN};
use cairn_metadata::client::propose::encoded::EncodedOperations;
use cairn_metadata::client::propose::{Origin, QueuedProposal};
use cairn_state_machine::Operation;
use futures::FutureExt;
use tokio::sync::{mpsc, oneshot};

fn waiting() -> QueuedProposal {
    let renewal = Operation::RenewSession { id: SessionId(7), write_watermark: 1, read_watermark: LogIndex(2) };
    let operations = Arc::new(EncodedOperations::encode(&[renewal]).unwrap());
    QueuedProposal::new(Origin::NoSession, operations, oneshot::channel().0)
}

/// Returns the size of a batch that starts with one proposal while `callers` other tasks are about to submit.
async fn batch_len(callers: usize, last_batch_len: usize) -> usize {
    let (sender, mut queue) = mpsc::channel(callers.max(1));
    for _ in 0..callers {
        let sender = sender.clone();
        tokio::spawn(async move { drop(sender.send(waiting()).await) });
    }
    let mut batch = BatchBuilder::default();
    batch.add(waiting());
    assert!(batch.fill(&mut queue, last_batch_len).await.is_none());
    batch.count()
}

#[tokio::test]
async fn batch_lingers_after_large_batch() {
    assert_eq!(batch_len(40, 41).await, 41);
    assert_eq!(batch_len(3, 64).await, 4, "the batch does not wait for callers that never return");
}

#[tokio::test]
async fn batch_does_not_linger_after_small_batch() {
    for last_batch_len in [0, 1, LINGER_BATCH_MIN - 1] {
        assert_eq!(batch_len(5, last_batch_len).now_or_never(), Some(1));
    }
}
