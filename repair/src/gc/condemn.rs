//! Condemns orphans, which is the only way for an unreferenced chunk to become garbage.

use cairn_metadata::Client;
use cairn_state_machine::{Operation, Outcome};
use tokio::sync::Mutex;

use crate::error::RepairError;
use crate::plan::Orphan;

const BATCH_MAX: usize = 256;

/// Proposes each orphan and returns how many were condemned. A rejection is not an error: the chunk belongs to a write
/// in flight.
pub async fn condemn(client: &Client, orphans: &[Orphan]) -> Result<u64, RepairError> {
    let mut condemned = 0;
    for step in orphans.chunks(BATCH_MAX) {
        let operations =
            step.iter().map(|orphan| Operation::Condemn { chunk: orphan.chunk, drive: orphan.drive }).collect();
        let outcomes = client.propose(operations).await?;
        condemned += outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Done)).count() as u64;
    }
    Ok(condemned)
}

/// Condemns orphans while a scan finds them, so that memory does not limit their number. Use it only right after a complete scan
/// has ruled out a rollback of the metadata.
#[derive(Debug)]
pub(crate) struct OrphanSink {
    client: Client,
    /// The number of orphans condemned so far, or the first error, after which nothing more is proposed. The lock is held while
    /// proposing, so that the orphans of one drive are proposed at a time.
    condemned: Mutex<Result<u64, RepairError>>,
}

impl OrphanSink {
    pub fn new(client: Client) -> Self {
        Self { client, condemned: Mutex::new(Ok(0)) }
    }

    pub async fn add(&self, orphans: Vec<Orphan>) {
        let mut condemned = self.condemned.lock().await;
        if let Ok(before) = *condemned {
            *condemned = condemn(&self.client, &orphans).await.map(|count| before + count);
        }
    }

    pub fn finish(self) -> Result<u64, RepairError> {
        self.condemned.into_inner()
    }
}
