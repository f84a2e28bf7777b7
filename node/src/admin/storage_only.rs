//! The forwarded admin requests that a storage-only node serves: those about its drives and its jobs.

use std::sync::{Arc, OnceLock};

use cairn_cluster::Service;
use cairn_cluster::service::{Declined, Reply, Request, ServiceError};
use cairn_jobs::Jobs;
use futures::future::BoxFuture;

use super::{drive, metrics};
use crate::drives::local::LocalDrives;
use crate::drives::replacement::DriveAdder;
use crate::metrics_history::History;
use crate::peers::forward;
use crate::peers::rpc::{ADD_DRIVE, JOBS, METRICS_HISTORY};

#[derive(Debug)]
pub struct StorageAdmin {
    pub local_drives: Arc<LocalDrives>,
    /// A storage-only node has no client traffic, but its history is needed to sum the cluster's used and free space.
    pub history: History,
    pub jobs: Jobs,
    /// Set once the node is registered.
    pub drive_adder: OnceLock<DriveAdder>,
}

impl Service for StorageAdmin {
    fn handle(&self, request: Request) -> BoxFuture<'_, Result<Reply, ServiceError>> {
        Box::pin(async move {
            match request.method {
                METRICS_HISTORY => {
                    forward::reply(&metrics::read_local(&self.history, forward::decode(&request.head)?).await)
                }
                JOBS => forward::reply(&Ok(self.jobs.statuses())),
                ADD_DRIVE => {
                    let adder = self.drive_adder.get().ok_or(Declined::NotReady)?;
                    forward::reply(&drive::add_locally(Some(adder), forward::decode(&request.head)?).await)
                }
                _ => drive::serve(&self.local_drives, request).await,
            }
        })
    }
}
