//! The report that a node gives from its local state when it has no quorum: which voters are down, how many are required, and what
//! to do. It replaces the responses to `status`, `nodes` and `raft`.

use cairn_core::{Clock, Drives};
use cairn_metadata::MetadataNode;
use cairn_repair::Meter;
use cairn_state_machine::RowError;
use serde::{Deserialize, Serialize};

use crate::admin::Outlook;
use crate::admin::raft::{self, RaftStatus};
use crate::admin::status::nodes;
use crate::admin::status::probe::{NOT_READY, ProbeError, Probes};
use crate::admin::status::{Drive, Node, Sources, Status};
use crate::drives::local::OwnDrives;

/// How many voters a node reaches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorum {
    /// The number of voters.
    pub voters: usize,
    /// How many of them respond and have a usable log, including the reporting node if it votes.
    pub reachable: usize,
    /// How many form a majority.
    pub required: usize,
    /// The addresses of the other voters.
    pub down: Vec<String>,
}

impl Quorum {
    /// Whether too few voters are reachable. If not, they may still fail to elect a leader.
    pub fn is_lost(&self) -> bool {
        self.reachable < self.required
    }

    /// The counts as a clause.
    pub fn summary(&self) -> String {
        let Self { voters, reachable, required, .. } = self;
        let verb = |count: &usize| if *count == 1 { "is" } else { "are" };
        let leader = if self.is_lost() { "" } else { ", but no leader responds" };
        format!(
            "{reachable} of {voters} voters {} reachable, {required} {} required{leader}",
            verb(reachable),
            verb(required)
        )
    }
}

/// What a node without a quorum knows.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NoQuorumReport {
    /// The report in one line, where every failed admin request has its message.
    pub error: String,
    /// Which node reports, and that its state may be stale.
    pub stale: String,
    /// The voters.
    pub quorum: Quorum,
    /// Why each voter that is down counts as down.
    pub reasons: Vec<String>,
    /// What to do.
    pub remedies: Vec<String>,
    /// The nodes, as of the last applied entry.
    pub nodes: Vec<Node>,
    /// The drives, as of the last applied entry.
    pub drives: Vec<Drive>,
    /// The reporting node's view of Raft.
    pub raft: RaftStatus,
}

/// The parts of a node that work without a quorum.
#[derive(Debug, Clone, Copy)]
pub struct LocalState<'a> {
    /// Its log and rows.
    pub node: &'a MetadataNode,
    /// Its connections to the other nodes.
    pub outlook: &'a Outlook,
    /// The drives that it has connected to so far.
    pub drives: &'a Drives,
    /// Its own drives.
    pub own: &'a OwnDrives,
    /// Time.
    pub clock: &'a dyn Clock,
    /// Whether it has finished starting.
    pub ready: bool,
}

impl LocalState<'_> {
    /// Probes the other nodes and reports. The caller decides whether there is a quorum after all.
    pub async fn report(self) -> Result<NoQuorumReport, RowError> {
        let mut status = self.stale_status()?;
        let probes = Probes::of(self.outlook, &status.nodes).await;
        probes.apply(&mut status);
        let Status { mut nodes, mut drives, metadata, .. } = status;
        let me = self.outlook.me.node.to_string();
        for node in &mut nodes {
            node.leads = false;
            if node.id == me && !self.ready {
                NOT_READY.clone_into(&mut node.standing);
            }
            // What is known about the drives of other nodes is only whether their node responds.
            for drive in drives.iter_mut().filter(|drive| drive.node == node.id && node.id != me) {
                let is_down = probes.get(node).is_some_and(Result::is_err);
                drive.problem = is_down.then(|| format!("node {} is unreachable", node.name()));
                drive.available_bytes = None;
            }
        }
        let voters = nodes.iter().filter(|node| node.votes);
        let down: Vec<_> = voters.clone().filter_map(|node| Some((node, probes.why_down(node)?))).collect();
        let is_wiped = |error: &ProbeError| matches!(error, ProbeError::Replaced(other) if nodes.iter().all(|node| node.id != other.to_string()));
        let reason = |(node, error): &(&Node, ProbeError)| match is_wiped(error) {
            true => format!("{} now runs a new node with empty drives, which has no vote", node.name()),
            false => format!("{} is down: {error}", node.name()),
        };
        let quorum = Quorum {
            voters: metadata.voters,
            reachable: voters.count() - down.len(),
            required: metadata.voters / 2 + 1,
            down: down.iter().map(|(node, _)| node.name().to_owned()).collect(),
        };
        let name = self.outlook.profile.address;
        let list = if down.is_empty() { String::new() } else { format!("; down: {}", quorum.down.join(", ")) };
        let without_log = down.iter().filter(|(_, error)| *error == ProbeError::NoLog);
        let mut advice: Vec<String> = without_log.map(|(node, _)| check_drives(node)).collect();
        advice.extend(remedies(&quorum, down.iter().any(|(_, error)| is_wiped(error))));
        Ok(NoQuorumReport {
            error: format!("no quorum: {}{list}; run `cairn status`", quorum.summary()),
            stale: format!(
                "This report is from the local state of node {name} at log index {} and may be stale.",
                metadata.applied_index
            ),
            reasons: down.iter().map(reason).collect(),
            remedies: advice,
            raft: raft::look(self.node).without_leader(),
            quorum,
            nodes,
            drives,
        })
    }

    /// A status from the local rows. Only its nodes, drives and metadata mean anything.
    fn stale_status(&self) -> Result<Status, RowError> {
        let rows = self.node.local_rows();
        let (metadata, nodes) = nodes::look(&rows, &self.node.status(), Some(self.outlook))?;
        let sources = Sources {
            drives: self.drives,
            open: &self.own.opened(),
            meter: &Meter::default(),
            throttle: Default::default(),
            now: self.clock.elapsed(),
            faults_waiting: 0,
            metadata,
            nodes,
            wall: self.clock.wall(),
        };
        crate::admin::status::gather(&rows, &sources)
    }
}

fn check_drives(node: &Node) -> String {
    format!(
        "Unless {} has only just started, check whether one of its drives is missing or unmounted (`findmnt`). Mount it and restart the node.",
        node.name()
    )
}

fn remedies(quorum: &Quorum, any_wiped: bool) -> Vec<String> {
    let mut remedies = vec![match quorum.is_lost() {
        true => format!(
            "Start at least {} of the voters that are down, or restore the network to them. Service then resumes by itself.",
            quorum.required - quorum.reachable
        ),
        false => "Read the logs of the voters: they may be unable to reach each other or to write to their drives."
            .to_owned(),
    }];
    if any_wiped {
        remedies.push(
            "A node with empty drives cannot be admitted without a quorum, so waiting does not help. Mount its original disks and restart it."
                .to_owned(),
        );
    }
    remedies.push(
        "If machines or disks are gone for good, see \"No quorum\" in docs/operations/troubleshooting.md.".to_owned(),
    );
    remedies
}
