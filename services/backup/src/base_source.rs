//! Chooses the member whose checkpoint becomes the next base.
//!
//! Each member has different LSM runs, so after a change of the repair leader, a base from the new leader's checkpoint would need
//! all its runs uploaded. Instead the leader uses the checkpoint of the member whose earlier runs are already in the backup, and
//! fetches only that member's new runs.

use cairn_core::{LogIndex, NodeId};
use cairn_metadata::export::{Base, MetadataSource, SourceError};
use cairn_state_machine::rows::backup::BackupTarget;
use futures::future::BoxFuture;

use crate::catalog::Catalog;
use crate::name::RunName;

pub trait BackupPeers: Send + Sync {
    /// Opens the latest checkpoint of `node` for reading, and releases the one that it had opened for `target` before. If the
    /// checkpoint does not reach the index `beyond`, the node also starts a newer one.
    fn export(
        &self,
        node: NodeId,
        target: BackupTarget,
        beyond: LogIndex,
    ) -> BoxFuture<'_, Result<Box<dyn MetadataSource>, SourceError>>;
}

/// The bytes of a checkpoint's runs that the backup already has, and the bytes that it lacks.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Overlap {
    present: u64,
    pub missing: u64,
}

impl Overlap {
    pub(crate) fn of(base: &Base, catalog: &Catalog) -> Self {
        let mut overlap = Self::default();
        for run in &base.runs {
            let is_present = catalog.missing_block(RunName::of(run), 0).is_none();
            let sum = if is_present { &mut overlap.present } else { &mut overlap.missing };
            *sum = sum.saturating_add(run.file_bytes);
        }
        overlap
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    Local,
    /// The index of the chosen peer in `peers`.
    Peer(usize),
    /// Choose later: a member that did not respond may have the runs that are already in the backup.
    Wait,
}

/// Chooses the member whose checkpoint needs the least upload. `peers` has an entry for each other member that responded.
pub(crate) fn choose(local: Overlap, peers: &[Overlap], all_responded: bool) -> Choice {
    let better =
        peers.iter().enumerate().filter(|(_, peer)| peer.present > local.present && peer.missing < local.missing);
    let (choice, best) = match better.min_by_key(|(_, peer)| peer.missing) {
        Some((position, peer)) => (Choice::Peer(position), *peer),
        None => (Choice::Local, local),
    };
    if all_responded || best.present >= best.missing { choice } else { Choice::Wait }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overlap(present: u64, missing: u64) -> Overlap {
        Overlap { present, missing }
    }

    #[test]
    fn peer_is_chosen_only_if_the_backup_has_more_of_its_runs() {
        let peers = [overlap(0, 1), overlap(60, 40), overlap(90, 10)];
        assert_eq!(choose(overlap(0, 100), &peers, true), Choice::Peer(2));
        assert_eq!(choose(overlap(90, 20), &peers, true), Choice::Local);
        assert_eq!(choose(overlap(0, 100), &peers[..1], true), Choice::Local);
    }

    #[test]
    fn absent_member_delays_only_an_upload_of_most_runs() {
        assert_eq!(choose(overlap(0, 100), &[overlap(10, 90)], false), Choice::Wait);
        assert_eq!(choose(overlap(0, 100), &[overlap(90, 10)], false), Choice::Peer(0));
        assert_eq!(choose(overlap(90, 10), &[], false), Choice::Local);
    }
}
