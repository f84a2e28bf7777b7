//! The two kinds of consumers of the change feed, as transfers.

use std::ops::ControlFlow;

use cairn_core::BucketId;
use cairn_metadata::{Client, View};
use cairn_state_machine::operation::{ConsumerChange, ConsumerProgress};
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::consumer::ConsumerRow;
use cairn_state_machine::{Operation, Row, RowError, Table};

use crate::Deps;
use crate::error::{TargetError, WorkerError};
use crate::supervisor::{Assignment, Transfer, Work};

const DISPLACED: &str = "another copy of this cluster uses the external backup; see `cairn backup status`";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consumers {
    Notification,
    Replication,
}

impl Transfer for Consumers {
    fn find_work(self, rows: &View) -> Result<Work, RowError> {
        // This may be a clone, which would overwrite the replicas of production.
        let is_displaced = BackupRow::of(rows, BackupTarget::External)?.progress.is_displaced();
        let mut work = Work::default();
        ConsumerRow::scan(rows, &[Table::Consumer as u8], |(bucket, target), row| {
            match (self, row.is_replication()) {
                (Self::Notification, true) | (Self::Replication, false) => {}
                (Self::Replication, true) if is_displaced => work.problem = Some(DISPLACED.to_owned()),
                _ => work.add(target, bucket, row.error.map(|error| error.reason)),
            }
            ControlFlow::Continue(())
        })?;
        Ok(work)
    }

    async fn run(self, deps: &Deps, assignment: &Assignment) -> Result<(), WorkerError> {
        let bucket = assignment.bucket;
        match (self, &assignment.target) {
            (Self::Notification, Ok(target)) => Box::pin(crate::notify::run(deps, target, bucket)).await,
            (Self::Replication, Ok(target)) => Box::pin(crate::replicate::run(deps, target, bucket)).await,
            (_, Err(error)) => report_unusable(&deps.client, (bucket, assignment.target_name.clone()), error).await,
        }
    }
}

/// Shows in a consumer's row why its target cannot be opened, and returns that error.
async fn report_unusable(client: &Client, id: (BucketId, String), error: &TargetError) -> Result<(), WorkerError> {
    let row = ConsumerRow::get(&client.read().await?, &id)?;
    let reason = error.to_string();
    if let Some(row) = row.filter(|row| row.error.as_ref().is_none_or(|known| known.reason != reason)) {
        let change =
            ConsumerChange::Advance(Box::new(ConsumerProgress { error: Some(reason), ..ConsumerProgress::new(&row) }));
        // After a rejection, the next run reads the row again.
        client.propose(vec![Operation::Consumer(id.0, id.1, change)]).await?;
    }
    Err(error.clone().into())
}
