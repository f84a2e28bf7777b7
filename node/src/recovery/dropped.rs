//! The entries that `cairn recover --before` drops: whether one may have been acknowledged, and the files that keep them (`docs/design/metadata.md#failures`).

use std::fs::{self, OpenOptions};
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use cairn_core::{LogIndex, NodeId};
use cairn_metadata::export::{MetadataSource, describe_operations};
use cairn_state_machine::rows::topology::VoterRow;
use cairn_state_machine::{Row, RowError, RowSource};
use serde::Serialize;

use super::commit::Attempt;
use super::stopped_node::StoppedNode;
use crate::config::key_files;
use crate::drives::names::registered_nodes;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Dropped {
    /// The first entry that is dropped.
    pub index: u64,
    /// Why that entry may have been acknowledged. Empty if no member has applied it.
    pub doubts: Vec<String>,
    pub files: Vec<PathBuf>,
}

/// The reasons why a member may have applied, and so acknowledged, the entry at `index`. `rows` are from before that entry.
/// Members that are not in `rows` need no check: they can have joined only after a listed member applied the entry.
pub(super) fn doubts(
    own: &StoppedNode,
    attempt: &Attempt,
    rows: &impl RowSource,
    index: LogIndex,
) -> Result<Vec<String>, RowError> {
    let mut doubts = Vec::new();
    for (name, copy) in attempt.copies() {
        if copy.applied_max >= index {
            doubts.push(format!("{name} may have applied it"));
        }
    }
    let nodes = registered_nodes(rows)?;
    // Every member in `rows` must have responded. A response also counts for any other member row of the same node, because a
    // failed admission leaves a row whose id was never used. It counts only if the node has had its member id since before the
    // entry; a member id is the log index of the admission.
    let local = attempt.local.log.copy().map(|copy| (own.locked.node(), copy));
    let copies = attempt.survey.copies().map(|(node, _, copy)| (node, copy)).chain(local);
    let earlier_ids = own.record.generation..index.0;
    let answered: Vec<_> = copies.filter(|(_, copy)| earlier_ids.contains(&copy.member)).collect();
    for (member, row) in VoterRow::all(rows)? {
        if !answered.iter().any(|(node, copy)| copy.member == member || row.node == Some(*node)) {
            let node = nodes.iter().find(|(id, node)| row.node == Some(*id) || node.voter == Some(member));
            let name = node.and_then(|(_, node)| node.address.clone()).unwrap_or_else(|| format!("member {member}"));
            doubts.push(format!("{name} is down or has lost its log"));
        }
    }
    Ok(doubts)
}

/// Saves the entries of `owner`'s log, from `index` on, to a file in the state directory, which `cairn recover finish` keeps.
pub(super) async fn save(
    node: &StoppedNode,
    owner: NodeId,
    log: &dyn MetadataSource,
    index: LogIndex,
) -> anyhow::Result<PathBuf> {
    let dir = node.env.state_dir.as_ref().context("there is no state directory for the dropped entries")?;
    let path = dir.join(format!("dropped-{}-{owner}.jsonl", index.0));
    // A node that has applied the entry may have purged it. In that case, start from the node's last checkpoint.
    let first = match log.entries(index).await {
        Err(error) if index < log.base().next => {
            tracing::warn!(%error, %owner, "saving the log of a node only from its last checkpoint on");
            log.base().next
        }
        _ => index,
    };
    let written = write(&path, log, first).await;
    written.with_context(|| format!("cannot save the dropped entries in {}; check --state", path.display()))?;
    Ok(path)
}

async fn write(path: &Path, log: &dyn MetadataSource, mut next: LogIndex) -> anyhow::Result<()> {
    let temporary = path.with_extension("new");
    // Entries contain the data of small objects, so the file gets the mode of a key file.
    key_files::write_temporary(&temporary, &[])?;
    let mut file = BufWriter::new(OpenOptions::new().append(true).open(&temporary)?);
    loop {
        let frames = log.entries(next).await.map_err(|error| anyhow::anyhow!(error))?.frames;
        if frames.is_empty() {
            break;
        }
        for frame in frames {
            let entry = BASE64_STANDARD.encode(frame.as_slice());
            let line =
                serde_json::json!({ "index": next.0, "operations": describe_operations(&frame), "entry": entry });
            writeln!(file, "{line}")?;
            next.0 += 1;
        }
    }
    file.into_inner()?.sync_all()?;
    fs::rename(temporary, path)?;
    Ok(key_files::sync_parent(path)?)
}
