//! `cairn recover rejoin`: records an operator's consent that a stopped node sets its metadata aside and joins a recovered
//! cluster. The node adopts the generation at its next start. A node that has diverged rejoins its own generation (`docs/design/cluster.md#members-and-voters`).

use cairn_storage_node::MemberRecord;
use futures::future::try_join_all;
use serde::Serialize;

use super::plan::NodeReport;
use super::stopped_node::{LocalCopy, StoppedNode};
use super::survey::{Survey, Surveyor, parse_addresses};
use super::{RecoveryOptions, Refusal, advise_if_locked};
use crate::drives::generation::on_working_drives;
use crate::drives::markers::log::LogMarker;
use crate::environment::Environment;
use crate::peers::node_info;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RejoinPlan {
    /// This node, with the metadata that is set aside.
    pub node: NodeReport,
    /// The generation that it joins.
    pub generation: u64,
    /// The node's member id, if the node has diverged or halted within `generation`. Its metadata is then deleted instead of set
    /// aside.
    pub diverged_member: Option<u64>,
}

/// A planned rejoin. The drives stay locked until it is committed or dropped.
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
    let surveyor = Surveyor::new(&node, options.network.clone());
    match surveyor.ask(&mut survey, addresses).await {
        Ok(()) => {}
        Err(refusal @ Refusal::RunsElsewhere { .. }) => return Err(refusal.into()),
        Err(refusal) if node.record.superseded_by.is_none() => return Err(refusal.into()),
        // Continue without the missing responses, because the drives already record which generation to join.
        Err(refusal) => tracing::info!(%refusal, "not all peers could be asked"),
    }
    let newest = survey.answers.values().map(|answer| answer.state.generation).chain(node.record.superseded_by).max();
    let (generation, diverged_member) = match newest.filter(|newest| *newest > node.record.generation) {
        Some(newer) => (newer, None),
        None => (node.record.generation, Some(diverged_member(&node, &local, &surveyor, &survey).await?)),
    };
    let report = NodeReport::new(node.locked.node(), None, node.record.generation, &local.log);
    Ok(Rejoin { plan: RejoinPlan { node: report, generation, diverged_member }, node })
}

/// Refuses unless the node has diverged or halted, and the others can readmit it.
async fn diverged_member(
    node: &StoppedNode,
    local: &LocalCopy,
    surveyor: &Surveyor,
    survey: &Survey,
) -> anyhow::Result<u64> {
    let member = node.record.membership.ok_or(Refusal::NothingToRejoin)?.member;
    let halted_at = local.log.copy().and_then(|copy| copy.halted_at);
    if halted_at.is_none() && LogMarker::Diverged.read(&node.locked, member)?.is_none() {
        // The node has not recorded a divergence itself, but the leader may have detected one.
        let pool = surveyor.pool(survey);
        let infos =
            try_join_all(survey.answers.values().map(|answer| node_info::request(&pool, answer.address))).await?;
        let is_named = infos.iter().any(|info| info.diverged_nodes.contains(&node.locked.node()));
        anyhow::ensure!(is_named, Refusal::NothingToRejoin);
    }
    match survey.require_no_quorum(node.record.generation, None) {
        Err(Refusal::QuorumRunning(_)) => Ok(member),
        _ => Err(halted_at.map_or(Refusal::NoQuorumToRejoin, |index| Refusal::HaltedWithoutQuorum(index.0)).into()),
    }
}

impl Rejoin {
    pub fn commit(self) -> anyhow::Result<()> {
        if let Some(member) = self.plan.diverged_member {
            return LogMarker::Rejoin.set(&self.node.locked, member);
        }
        let newer = Some(self.plan.generation);
        let record = MemberRecord { superseded_by: newer, consent: newer, ..self.node.record };
        on_working_drives(self.node.locked.dirs(), |dir| dir.set_member_record(record))
    }
}
