//! Reports Raft membership, and changes the voters and the leader.

use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::Empty;
use cairn_admin_api::api::raft::{RaftCommand, RaftStatus};
use cairn_metadata::{Confirmation, Gap};

use crate::api_error::Result;
use crate::maintenance::voters;
use crate::status::nodes::NodeDirectory;
use crate::status::probe::Probes;
use crate::status::raft::status;
use crate::trail::record_request;

/// The timeout of a leadership transfer: several elections.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn get(nodes: Arc<NodeDirectory>, _: Empty) -> Result<RaftStatus> {
    let diverged = Probes::of_alive(nodes.cluster.as_ref()).await.diverged(&nodes.raft.status());
    let mut status = status(&nodes.raft);
    status.members.iter_mut().for_each(|member| member.diverged = diverged.contains_key(&member.node));
    Ok(status)
}

pub(super) async fn change(nodes: Arc<NodeDirectory>, command: RaftCommand) -> Result<RaftStatus> {
    match command {
        RaftCommand::TransferLeadership { member } => nodes.raft.transfer_leadership(member, TRANSFER_TIMEOUT).await?,
        RaftCommand::AddVoter { member } => voters::add(&nodes, member).await?,
        RaftCommand::RemoveVoter { member, allow_fewer_voters } => {
            voters::remove(&nodes, member, allow_fewer_voters).await?
        }
        RaftCommand::ConfirmClock => {
            record_request(&nodes.client, "ConfirmClock", "that the clocks be taken as right").await;
            nodes.raft.confirm_clock(Confirmation { set_back: false, gap: Some(Gap::WasOff) }).await?;
        }
    }
    Ok(status(&nodes.raft))
}
