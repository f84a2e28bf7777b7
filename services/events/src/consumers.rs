//! Implements `Transfer` for the two consumers of the change feed: notifications and replication.

use cairn_core::BucketId;
use cairn_metadata::{Client, View};
use cairn_state_machine::operation::{ConsumerChange, ConsumerProgress};
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::consumer::ConsumerRow;
use cairn_state_machine::rows::target::TargetRow;
use cairn_state_machine::{Operation, Outcome, Row, RowError};

use crate::Deps;
use crate::error::{TargetError, WorkerError};
use crate::owners::Owners;
use crate::supervisor::{Assignment, Transfer, Work};

const DISPLACED: &str = "another copy of this cluster uses the external backup; see `cairn backup status`";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consumers {
    Notification,
    Replication,
}

impl Transfer for Consumers {
    fn is_spread(&self) -> bool {
        *self == Self::Replication
    }

    fn find_work(&self, rows: &View) -> Result<Work, RowError> {
        // If another copy of the cluster has claimed the external backup, this one may be a clone. It must then not replicate, or
        // it could overwrite production's replicas.
        let is_displaced = BackupRow::of(rows, BackupTarget::External)?.progress.is_displaced();
        let mut work = Work::default();
        for ((bucket, target), row) in ConsumerRow::all(rows)? {
            match (self, row.is_replication()) {
                (Self::Notification, true) | (Self::Replication, false) => {}
                (Self::Replication, true) if is_displaced => work.problem = Some(DISPLACED.to_owned()),
                _ => work.add(target, bucket, row.error.map(|error| error.reason)),
            }
        }
        Ok(work)
    }

    async fn run(&self, deps: &Deps, assignment: &Assignment) -> Result<(), WorkerError> {
        let bucket = assignment.bucket;
        if self.is_spread() && !claim(deps, bucket, &assignment.target_name).await? {
            return Ok(());
        }
        let id = (bucket, assignment.target_name.clone());
        match (self, &assignment.target) {
            (Self::Notification, Ok(target)) => Box::pin(crate::notify::run(deps, target, bucket)).await,
            (Self::Replication, Ok(target)) => match Box::pin(crate::replicate::run(deps, target, bucket)).await {
                Err(WorkerError::Target(error)) => report_unusable(&deps.client, id, &error).await,
                result => result,
            },
            (_, Err(error)) => report_unusable(&deps.client, id, error).await,
        }
    }
}

/// Fences the previous worker of a consumer. Returns false if the consumer is gone or belongs to another node by now.
async fn claim(deps: &Deps, bucket: BucketId, name: &str) -> Result<bool, WorkerError> {
    let client = &deps.client;
    let id = (bucket, name.to_owned());
    let view = client.read().await?;
    let owners = Owners::read(&view, deps)?;
    let is_local = TargetRow::get(&view, &id.1)?.is_some_and(|target| owners.is_local(name, &target, bucket));
    let Some(row) = ConsumerRow::get(&view, &id)?.filter(|_| is_local) else { return Ok(false) };
    drop(view);
    if row.worker != Some(client.session())
        && let Some(Outcome::Rejected(rejection)) =
            client.propose(vec![Operation::Consumer(id.0, id.1, ConsumerChange::Claim)]).await?.pop()
    {
        return Err(rejection.into());
    }
    Ok(true)
}

/// Shows in a consumer's row why its target cannot be used, and returns that error.
async fn report_unusable(client: &Client, id: (BucketId, String), error: &TargetError) -> Result<(), WorkerError> {
    let row = ConsumerRow::get(&client.read().await?, &id)?;
    let reason = error.to_string();
    if let Some(row) = row.filter(|row| row.error.as_ref().is_none_or(|known| known.reason != reason)) {
        let change =
            ConsumerChange::Advance(Box::new(ConsumerProgress { error: Some(reason), ..ConsumerProgress::new(&row) }));
        // A rejection can be ignored, because the next run reads the row again.
        client.propose(vec![Operation::Consumer(id.0, id.1, change)]).await?;
    }
    Err(error.clone().into())
}
