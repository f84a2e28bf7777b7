//! Finalizes an upgrade: raises the state machine version, after which no member can run an earlier release.

use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::{Operation, Outcome, Row};
use futures::future::BoxFuture;

use crate::client::Client;
use crate::error::{ProposeError, ReadError, UpgradeError};
use crate::leader::probe;

impl Client {
    /// Raises the state machine version to `to`, if every member responds and supports it. Does nothing if the version is
    /// already that high.
    ///
    /// If a member is downgraded between its response and the commit, it stops when it reaches the upgrade entry, and continues
    /// once it runs the new release again.
    pub fn finalize_upgrade(&self, to: u8) -> BoxFuture<'_, Result<(), UpgradeError>> {
        Box::pin(async move {
            // The read also brings this node's list of members up to date.
            let cluster = ClusterRow::get(&self.read().await?, &());
            let cluster = cluster.map_err(|error| ReadError::Unavailable(error.to_string()))?;
            if cluster.is_some_and(|cluster| cluster.machine_version >= to) {
                return Ok(());
            }
            let nodes = probe::nodes_without_version(self.node(), to).await;
            if !nodes.is_empty() {
                return Err(UpgradeError::NotSupported { to, nodes });
            }
            match self.propose_one(Operation::UpgradeStateMachine { to }).await? {
                Outcome::Rejected(rejection) => Err(ProposeError::Rejected(rejection).into()),
                _ => Ok(()),
            }
        })
    }
}
