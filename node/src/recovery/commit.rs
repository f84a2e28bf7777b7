//! The second half of a recovery: makes the rebuilt metadata the node's own.

use std::path::Path;

use anyhow::Context as _;
use cairn_core::LogIndex;
use cairn_metadata::export::CopyStatus;
use cairn_metadata::restore::Restored;
use cairn_storage_node::member_record::MemberStage;
use cairn_storage_node::{MemberRecord, RaftMember};
use futures::future::join_all;

use super::Refusal;
use super::plan::Plan;
use super::stopped_node::{LocalCopy, StoppedNode};
use super::survey::{Survey, Surveyor};
use crate::config::cluster_file::ClusterFile;
use crate::config::key_files;
use crate::drives::markers::abandoned;
use crate::drives::markers::{drill, unfinished_restore};
use crate::peers::recovery::request_consent;
use crate::recovery::new_generation::NewGeneration;

/// What a recovery knows about the cluster.
#[derive(Debug)]
pub(super) struct Attempt {
    pub surveyor: Surveyor,
    pub survey: Survey,
    pub local: LocalCopy,
    /// The generation, term and index of the most advanced metadata copy that the plan considered. `None` until decided.
    pub known: Option<(u64, u64, LogIndex)>,
    pub generation: u64,
}

impl Attempt {
    fn new_generation<'a>(&self, node: &'a StoppedNode) -> NewGeneration<'a> {
        NewGeneration { env: &node.env, locked: &node.locked, number: self.generation }
    }

    /// The metadata copies of this node and its peers, each with its node's name.
    pub fn copies(&self) -> impl Iterator<Item = (String, &CopyStatus)> {
        let local = self.local.log.copy().map(|copy| ("this node".to_owned(), copy));
        local.into_iter().chain(self.survey.copies().map(|(_, answer, copy)| (answer.address.to_string(), copy)))
    }

    pub fn require_no_quorum(&self, node: &StoppedNode, survey: &Survey) -> Result<(), Refusal> {
        survey.require_no_quorum(node.record.generation, self.local.log.copy().filter(|_| self.local.can_vote))
    }
}

/// Rebuilt metadata that no node uses yet. If it is dropped, the next attempt or start deletes its files.
#[derive(Debug)]
pub struct Prepared {
    pub plan: Plan,
    /// The cluster file, if the backup has supplied or confirmed its secret.
    pub(super) cluster_file: Option<ClusterFile>,
    pub(super) node: StoppedNode,
    pub(super) attempt: Attempt,
    pub(super) restored: Restored,
}

impl Prepared {
    /// Deletes the rebuilt metadata.
    pub fn abandon(self) {
        drop(self.restored);
        self.node.delete_attempt();
    }

    /// Writes the cluster file from an external backup, unless one exists. Call it before the commit, so that a recovered server
    /// never starts without the file and generates another secret. Returns whether it was written.
    pub fn restore_cluster_file(&self, path: &Path) -> anyhow::Result<bool> {
        let Some(file) = &self.cluster_file else { return Ok(false) };
        if ClusterFile::read_if_present(path)?.is_some() {
            return Ok(false);
        }
        let dir = path.parent().unwrap_or(path);
        key_files::create_directory(dir, 0o700).with_context(|| dir.display().to_string())?;
        file.write(path)?;
        Ok(true)
    }

    /// Begins the new generation. Returns a message for each peer in the plan that has not recorded its consent.
    pub async fn commit(self) -> anyhow::Result<Vec<String>> {
        let Self { plan, node, attempt, restored, .. } = self;
        if plan.drill && (!plan.standalone || node.is_new) {
            node.locked.dirs().iter().chain(&node.others).try_for_each(|dir| drill::mark(dir))?;
        }
        if let Err(error) = Box::pin(write_log(&node, &attempt, restored, &plan.source, plan.drill)).await {
            node.delete_attempt();
            return Err(error);
        }
        // Request the peers' consent before the commit. If the command were interrupted between a commit and a later request, it
        // could not be run again, and the peers would never be asked.
        let (pool, generation) = (attempt.surveyor.pool(&attempt.survey), attempt.generation);
        let consents = attempt.survey.answers.iter().map(async |(peer, answer)| {
            let error = request_consent(&pool, *peer, generation).await.err()?;
            Some(format!("{}: {error}", answer.address))
        });
        let without_consent = join_all(consents).await.into_iter().flatten().collect();

        let membership = RaftMember { member: generation, stage: MemberStage::Member };
        let membership = node.record.is_cluster_node().then_some(membership);
        let record = MemberRecord { starts: node.record.starts, membership, ..MemberRecord::default() };
        // Record in the state directory that a new generation has begun, so that the server cannot later start on old drives that
        // missed it. A cluster node needs no such marker, because it learns of a newer generation from its peers.
        if plan.standalone && !plan.drill {
            abandoned::mark_recovered(&node.env, &node.locked, generation);
        }
        if node.is_new {
            node.locked.mark_formed()?;
        }
        // Do not delete the new generation's files if this fails, because a member record may already have been written.
        attempt.new_generation(&node).commit(record)?;
        if node.is_new {
            node.locked.dirs().iter().try_for_each(|dir| unfinished_restore::unmark(&*node.env.files, dir.path()))?;
        }
        Ok(without_consent)
    }
}

async fn write_log(
    node: &StoppedNode,
    attempt: &Attempt,
    restored: Restored,
    source: &str,
    is_drill: bool,
) -> anyhow::Result<()> {
    // Survey again, because lost voters may have returned while the rows were rebuilt or the operator read the plan.
    let mut again = Survey::default();
    attempt.surveyor.ask(&mut again, attempt.survey.asked.iter().copied()).await?;
    attempt.require_no_quorum(node, &again)?;
    again.require_nothing_beyond(attempt.known, &attempt.survey)?;

    attempt.new_generation(node).write_log(restored, source, is_drill).await
}
