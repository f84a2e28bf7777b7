//! What an operator is shown before confirming a recovery: the source, the nodes, and what may be lost.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use cairn_admin_api::format::{counted, timestamp};
use cairn_core::{NodeId, WallTime};
use cairn_metadata::export::CopyStatus;
use cairn_metadata::restore::Restored;
use cairn_state_machine::Row;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::recovery::RecoveryRow;
use serde::Serialize;

use super::commit::Attempt;
use super::dropped::Dropped;
use super::stopped_node::StoppedNode;
use crate::drives::names::registered_nodes;
use crate::peers::recovery::LogState;
use crate::status::transfers;

const REJOIN_STEP: &str = "The nodes that answered join by themselves, unless their --peers names only lost nodes: then add \
                           this one. Keep any other node stopped until this node runs. If it still has metadata of its own, \
                           run `cairn recover rejoin` on it before you start it.";

const FINISH_STEP: &str =
    "Run `cairn recover finish`. Until then no chunk is deleted, and no external backup is written.";

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Plan {
    pub cluster: String,
    /// The node that receives the metadata, and becomes the only voter.
    pub node: String,
    pub drives: Vec<PathBuf>,
    pub standalone: bool,
    pub source: String,
    /// The timeline that is restored, if the source is a backup.
    pub timeline: Option<u64>,
    pub drill: bool,
    /// The last log entry that is recovered.
    pub index: u64,
    /// Up to this time, the recovered history is known to be complete.
    pub time: String,
    /// The new generation.
    pub generation: u64,
    /// This node, and then those that answered.
    pub nodes: Vec<NodeReport>,
    /// The voters at the recovered index that did not answer.
    pub silent_voters: Vec<String>,
    pub scan: Option<ScanReport>,
    pub dropped: Option<Dropped>,
    /// Whether the drives were empty.
    pub new_drives: bool,
    /// The object data that the backup has for this index, if the recovery relies on it.
    pub data: Option<DataReport>,
    /// Files of the backup that are damaged, but not needed for this index.
    pub backup_problems: Vec<String>,
    pub warnings: Vec<String>,
    /// What to do after the commit.
    pub next_steps: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NodeReport {
    pub id: String,
    /// `None` for this node.
    pub address: Option<String>,
    pub generation: u64,
    pub position: Option<Position>,
    /// Why it has no position.
    pub problem: Option<String>,
    #[serde(skip)]
    is_withheld: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct DataReport {
    pub bytes: u64,
    /// The part in remote storage classes.
    pub remote_bytes: u64,
    pub missing_bytes: u64,
}

/// The end of a node's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Position {
    pub term: u64,
    pub index: u64,
    /// The time of the last entry that the node knows to be committed.
    pub time: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ScanReport {
    pub drives: usize,
    pub failed_drives: Vec<String>,
    /// Stripes that may hold files of the backup, but have too few chunks on these drives.
    pub unreadable_stripes: u64,
}

impl fmt::Display for ScanReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (drives, stripes) = (counted(self.drives, "drive"), counted(self.unreadable_stripes, "unreadable stripe"));
        write!(f, "{drives} scanned, {stripes}")?;
        self.failed_drives.iter().try_for_each(|drive| write!(f, "; not scanned: {drive}"))
    }
}

impl NodeReport {
    pub(super) fn new(node: NodeId, address: Option<String>, generation: u64, log: &LogState) -> Self {
        let position =
            |copy: &CopyStatus| Position { term: copy.term, index: copy.index.0, time: timestamp(copy.applied.time) };
        let problem = if let LogState::Unusable { reason, .. } = log { Some(reason.clone()) } else { None };
        Self {
            id: node.to_string(),
            address,
            generation,
            position: log.copy().map(position),
            problem,
            is_withheld: log.is_withheld(),
        }
    }

    pub fn name(&self) -> &str {
        self.address.as_deref().unwrap_or("this node")
    }
}

/// What was learned about the source while the rows were rebuilt.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub source: String,
    /// The operator has chosen the restore point with `--to`.
    pub has_target: bool,
    /// The source is an external backup.
    pub is_external: bool,
    pub timeline: Option<u64>,
    pub has_later_timeline: bool,
    /// Why object data of the restore point may have been freed. The operator has accepted that risk.
    pub freed: Option<String>,
    pub scan: Option<ScanReport>,
    /// The time of the last entry that the source node knows to be committed. The plan shows it instead of the time of the log's
    /// last entry, which a leader without a quorum may have appended much later.
    pub committed_time: Option<WallTime>,
    pub scanned_peers: Option<BTreeSet<NodeId>>,
    pub backup_problems: Vec<String>,
    /// An external backup has the same cluster secret as this node, or has supplied it.
    pub is_secret_confirmed: bool,
    pub has_other_secret: bool,
    pub dropped: Option<Dropped>,
    pub is_drill: bool,
    pub data: Option<DataReport>,
    pub warnings: Vec<String>,
}

impl Findings {
    pub fn plan(&self, node: &StoppedNode, attempt: &Attempt, restored: &Restored) -> anyhow::Result<Plan> {
        let (own, point, answers) = (node.locked.node(), restored.point(), &attempt.survey.answers);
        let local = NodeReport::new(own, None, node.record.generation, &attempt.local.log);
        let peers = answers.iter().map(|(peer, answer)| {
            NodeReport::new(*peer, Some(answer.address.to_string()), answer.state.generation, &answer.state.log)
        });
        let mut silent = registered_nodes(&restored.rows())?;
        silent.retain(|(id, row)| {
            !self.is_drill && !node.is_new && row.voter.is_some() && *id != own && !answers.contains_key(id)
        });
        let mut plan = Plan {
            cluster: node.locked.cluster().to_string(),
            node: own.to_string(),
            drives: node.locked.dirs().iter().map(|dir| dir.path().to_owned()).collect(),
            standalone: !node.record.is_cluster_node(),
            source: self.source.clone(),
            timeline: self.timeline,
            drill: self.is_drill,
            index: point.index.0,
            time: timestamp(self.committed_time.unwrap_or(point.time)),
            generation: attempt.generation,
            nodes: std::iter::once(local).chain(peers).collect(),
            silent_voters: silent.into_iter().map(|(id, row)| row.address.unwrap_or_else(|| id.to_string())).collect(),
            scan: self.scan.clone(),
            dropped: self.dropped.clone(),
            new_drives: node.is_new,
            data: self.data,
            backup_problems: self.backup_problems.clone(),
            warnings: Vec::new(),
            next_steps: next_steps(!node.record.is_cluster_node(), node.cluster_file.is_some()),
        };
        plan.warnings = losses(&plan, self.has_target, RecoveryRow::get(&restored.rows(), &())?.as_ref());
        plan.warnings.extend(self.source_warnings(restored)?);
        plan.warnings.extend(self.node_warnings(node, attempt));
        if node.is_new {
            plan.describe_new_drives();
        } else if self.is_drill {
            plan.describe_drill();
        }
        Ok(plan)
    }

    /// Warnings about the recovered point, and the backup that it comes from.
    fn source_warnings(&self, restored: &Restored) -> anyhow::Result<Vec<String>> {
        let mut warnings = Vec::new();
        warnings.extend(self.freed.iter().map(|reason| format!("Objects may be unreadable: {reason}.")));
        warnings.extend(self.warnings.iter().cloned());
        if transfers::summarize(&restored.rows(), restored.point().time)?.buckets_in_files > 0 {
            warnings.push(
                "Some objects were still only in the source files of a migration at this point. If you have pruned the source \
                 since, they will be missing: choose a later point."
                    .to_owned(),
            );
        } else if transfers::uncopied_buckets(&restored.rows())? > 0 {
            warnings.push(
                "Some objects were still only at the source of a migration at this point. If that server no longer has them, \
                 they will be missing: choose a later point."
                    .to_owned(),
            );
        }
        if self.has_later_timeline {
            warnings.push(
                "The backup has a later timeline. If the cluster on these drives wrote it, the data of this one may have been \
                 freed since."
                    .to_owned(),
            );
        }
        if self.is_external && !BackupRow::of(&restored.rows(), BackupTarget::External)?.enabled {
            warnings.push(
                "The external backup was not enabled at this point, so it will be off. Run `cairn backup enable URL --key-file FILE` again once \
                 the recovery is finished. URL is the location that you choose, and FILE is your backup key."
                    .to_owned(),
            );
        }
        Ok(warnings)
    }

    /// Warnings about this node and the nodes that answered.
    fn node_warnings(&self, node: &StoppedNode, attempt: &Attempt) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(newer) = node.record.superseded_by {
            warnings.push(format!(
                "The cluster was already recovered, into generation {newer}. This recovery replaces that one; to join it \
                 instead, run `cairn recover rejoin`."
            ));
        }
        for (peer, answer) in &attempt.survey.answers {
            if self.scanned_peers.as_ref().is_some_and(|scanned| !scanned.contains(peer)) {
                warnings.push(format!("The drives of {} were not scanned: list it in --peers.", answer.address));
            }
        }
        if node.locked.metadata().is_log_missing(node.locked.dirs()) {
            warnings.push(
                "This node's log is on metadata drives that are missing, empty or not in --metadata-drives. If they still \
                 work, they may hold newer metadata than this plan, which the recovery discards."
                    .to_owned(),
            );
        }
        if self.has_other_secret {
            warnings.push(
                "This node's cluster secret is not the one in the backup, so no restored access key will work. To use the \
                 backup's, move cluster.json away, remove the secret from the settings, and repeat the command."
                    .to_owned(),
            );
        }
        if node.cluster_file.is_none() {
            warnings.push(
                "There is no cluster.json. Unless it is restored before the next start, all access keys must be replaced. \
                 Encrypted objects can be read only with the master keys, which are not on the drives either."
                    .to_owned(),
            );
        }
        warnings
    }
}

impl Plan {
    fn describe_new_drives(&mut self) {
        let mut steps =
            vec!["Start `cairn server` with the same drives and settings. It reads the objects from the backup."];
        if self.drill {
            self.source.insert_str(0, "a drill with ");
            self.warnings[0] =
                "This is a drill. It only reads the backup, contacts no other node, and does not fill its drives."
                    .to_owned();
            steps.push("Read your objects, or run `cairn backup verify --all` against the drill.");
            steps.push("Stop the drill, and delete its drives and its state directory. It cannot be finished.");
        } else {
            self.warnings.push(
                "If the old cluster still runs, finishing this restore stops its backup. To rehearse, add --drill."
                    .to_owned(),
            );
            if !self.standalone {
                steps.push("Start the other new nodes with this one in their --peers, and the output of `cairn node token` as their cluster secret. Writes fail until there are enough drives.");
            }
            steps.push(
                "Run `cairn recover finish`. It begins to fill the drives. Before that, new writes are not backed up.",
            );
            steps.push("`cairn status` shows how much data is still only in the backup.");
        }
        self.next_steps = steps.into_iter().map(str::to_owned).collect();
    }

    fn describe_drill(&mut self) {
        self.source.insert_str(0, "a drill with ");
        self.warnings
            .push("A drill replaces the metadata like any recovery, so these drives must be copies.".to_owned());
        let copied = self.nodes.iter().find_map(|node| node.position.as_ref());
        if let Some(Position { time, .. }) = copied.filter(|copied| copied.time < self.time) {
            self.warnings.push(format!(
                "These copies end at {time}, so objects that were written later will be reported as lost. To avoid that, add \
                 `--to {time}`."
            ));
        }
        if !self.standalone {
            self.warnings.push("The drill is one node that contacts no other, so it needs the copies of all nodes' drives. Never start a \
                 copy as a node of its own: it would reach production.".to_owned());
            self.next_steps.insert(1, "Also give that command `--peers`, and the copies of the other nodes' drives, in the same order as here.".to_owned());
        }
        self.next_steps.retain(|step| step != FINISH_STEP && step != REJOIN_STEP);
        self.next_steps.push("Stop the drill and delete its drives. It cannot be finished.".to_owned());
    }
}

/// Warnings about what is lost. `recovery` is the earlier recovery, if any, that began the restored history.
fn losses(plan: &Plan, has_target: bool, recovery: Option<&RecoveryRow>) -> Vec<String> {
    if let Some(Dropped { index, .. }) = plan.dropped.as_ref().filter(|dropped| dropped.doubts.is_empty()) {
        return vec![format!(
            "No member has applied entry {index}, so no acknowledged change is lost. A client that repeats its request can halt \
             the cluster again: the first dropped entry names its access key."
        )];
    }
    let mut warnings = vec![format!(
        "Any change after index {} ({}) is lost: later objects are missing, deleted objects return, revoked keys and \
         permissions are valid again, and later object locks are gone.",
        plan.index, plan.time
    )];
    if let Some(Dropped { index, doubts, .. }) = &plan.dropped {
        warnings.push(format!("Entry {index} may have been acknowledged: {}.", doubts.join(", ")));
    }
    for node in &plan.nodes {
        let Some(Position { index, time, .. }) = &node.position else { continue };
        // Find the index after which this node's log is discarded. If the node missed an earlier recovery, that is the index
        // which that recovery restored. For a backup, compare the times too, because a clone's log may be newer at a lower index.
        let left_at =
            recovery.filter(|it| node.generation < it.generation.0).map_or(plan.index, |it| it.recovered.index.0);
        if *index > left_at || (plan.timeline.is_some() && *time > plan.time) {
            let name = node.name();
            let history = if *index > plan.index { "" } else { " in another history" };
            warnings.push(format!(
                "The log of {name} goes further{history}, to index {index} ({time}). The difference is discarded."
            ));
        }
    }
    for node in plan.nodes.iter().filter(|node| !has_target && node.is_withheld) {
        warnings.push(format!(
            "{} has diverged, and may have a newer log that it does not offer. To compare, stop it and run \
             this command there with --dry-run. Otherwise that log is discarded.",
            node.name()
        ));
    }
    if plan.scan.as_ref().is_some_and(|scan| scan.unreadable_stripes > 0) {
        warnings.push("Some stripes could not be read. With more drives, the scan may reach a later index.".to_owned());
    }
    if !plan.silent_voters.is_empty() {
        let advice = if has_target {
            "Keep the voters that did not answer stopped"
        } else {
            "The voters that did not answer may have later changes. If any of them can still run, start it and repeat this \
             command. Otherwise keep them stopped"
        };
        warnings.push(format!("{advice} until this node runs: a majority of them would serve the old metadata."));
    }
    warnings
}

fn next_steps(is_standalone: bool, has_secret: bool) -> Vec<String> {
    let start = match (is_standalone, has_secret) {
        (_, true) => "Start this node with `cairn server`, with these drives.",
        (true, false) => {
            "Start `cairn server` with these drives. It writes a new cluster.json, and a new root key to credentials.json."
        }
        (false, false) => {
            "Generate a new secret with `openssl rand -hex 32`, and give it to every node in CAIRN_CLUSTER_SECRET, in place of \
             its cluster.json. Start this node first, with `cairn server --accept-new-secret` and a new root key in \
             CAIRN_ROOT_ACCESS_KEY and CAIRN_ROOT_SECRET_KEY."
        }
    };
    let rest = [
        "Run `cairn recover status` to see which objects are unreadable and which data is unknown.",
        "Run `cairn recover salvage DIR` to save the objects that were written after the recovered point. DIR is a new directory for them.",
        FINISH_STEP,
    ];
    [start].into_iter().chain((!is_standalone).then_some(REJOIN_STEP)).chain(rest).map(str::to_owned).collect()
}
