//! `cairn recover rejoin`: records an operator's consent that a stopped node sets its metadata aside and joins a recovered
//! cluster. The node adopts the generation at its next start.

use cairn_storage_node::MemberRecord;
use serde::Serialize;

use super::plan::NodeReport;
use super::stopped_node::StoppedNode;
use super::survey::{Survey, Surveyor, parse_addresses};
use super::{RecoveryOptions, Refusal, advise_if_locked};
use crate::drives::generation::on_working_drives;
use crate::environment::Environment;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RejoinPlan {
    /// This node, with the metadata that is set aside.
    pub node: NodeReport,
    /// The generation that it joins.
    pub generation: u64,
}

/// Keeps the drives locked.
#[derive(Debug)]
pub struct Rejoin {
    pub plan: RejoinPlan,
    node: StoppedNode,
}

/// Finds the newest generation that the drives have recorded or a running peer is in.
pub async fn prepare_rejoin(env: &Environment, options: RecoveryOptions) -> anyhow::Result<Rejoin> {
    let node = StoppedNode::open(env, &options, &[], false).map_err(advise_if_locked)?;
    let (local, mut survey) = (node.describe_copy().await, Survey::default());
    let addresses = options.peers.iter().copied().chain(parse_addresses(&local.addresses));
    match Surveyor::new(&node, options.network.clone()).ask(&mut survey, addresses).await {
        Ok(()) => {}
        Err(refusal @ Refusal::RunsElsewhere { .. }) => return Err(refusal.into()),
        Err(refusal) if node.record.superseded_by.is_none() => return Err(refusal.into()),
        // The drives already say which generation to join.
        Err(refusal) => tracing::info!(%refusal, "not all peers could be asked"),
    }
    let newest = survey.answers.values().map(|answer| answer.state.generation).chain(node.record.superseded_by).max();
    let generation = newest.filter(|newest| *newest > node.record.generation).ok_or(Refusal::NothingToRejoin)?;
    let report = NodeReport::new(node.locked.node(), None, node.record.generation, &local.log);
    Ok(Rejoin { plan: RejoinPlan { node: report, generation }, node })
}

impl Rejoin {
    pub fn commit(self) -> anyhow::Result<()> {
        let newer = Some(self.plan.generation);
        let record = MemberRecord { superseded_by: newer, consent: newer, ..self.node.record };
        on_working_drives(self.node.locked.dirs(), |dir| dir.set_member_record(record))
    }
}
