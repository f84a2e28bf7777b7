//! Verifies the packs at a new location before the backup is switched to it, because the operator may then delete the old one.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_backup::{BackupError, Repository};
use cairn_core::WriteId;
use cairn_state_machine::RowSource;
use cairn_state_machine::rows::pack::PackFile;
use futures::{StreamExt, TryStreamExt, future, stream};
use tokio::time::Instant;

use crate::copies::pack_rows;
use crate::verify::PACKS_IN_FLIGHT;

const ROWS_PER_PAGE: usize = 4096;

/// A step starts no read after this time, so that it ends within the timeout of its request.
const STEP_TIME: Duration = Duration::from_secs(10);

/// A check starts over if this node gets no request for its next step within this time. The limit is generous, because a load
/// balancer may send several steps in a row to other nodes.
const PAUSE_MAX: Duration = Duration::from_secs(120);

/// The packs that were found intact at a location.
#[derive(Debug, Default)]
pub struct RelocationCheck {
    location: String,
    intact: BTreeSet<WriteId>,
    last_step: Option<Instant>,
}

impl RelocationCheck {
    /// Reads more of the packs that hold remote data or, with `reads_all`, any live data. Returns the size of the unread packs.
    pub async fn step(
        &mut self,
        location: &str,
        repository: &Repository,
        rows: &(impl RowSource + Sync),
        reads_all: bool,
    ) -> Result<u64, BackupError> {
        if self.last_step.is_none_or(|time| time.elapsed() > PAUSE_MAX) || self.location != location {
            *self = Self { location: location.to_owned(), ..Self::default() };
        }
        let mut deadline = None;
        let mut remaining_bytes = 0;
        let mut packs = pack_rows(rows, None, None, ROWS_PER_PAGE)?;
        while let Some(last) = packs.last().map(|pack| pack.file.id) {
            packs.retain(|pack| (if reads_all { pack.live_bytes } else { pack.remote_bytes }) > 0);
            let unread: Vec<_> =
                packs.iter().map(|it| it.file).filter(|file| !self.intact.contains(&file.id)).collect();
            remaining_bytes += unread.iter().map(|file| u64::from(file.bytes)).sum::<u64>();
            let read = |file: PackFile| async move { repository.verify_pack(&file).await.map(|_| file) };
            let mut reads = stream::iter(unread)
                .take_while(|_| future::ready(Instant::now() < *deadline.get_or_insert(Instant::now() + STEP_TIME)))
                .map(read)
                .buffered(PACKS_IN_FLIGHT);
            while let Some(file) = reads.try_next().await? {
                self.intact.insert(file.id);
                remaining_bytes -= u64::from(file.bytes);
            }
            packs = pack_rows(rows, Some(last), None, ROWS_PER_PAGE)?;
        }
        self.last_step = Some(Instant::now());
        Ok(remaining_bytes)
    }
}
