//! Transitions to a remote storage class. Such a class keeps only one copy, so data that another object shares stays on the
//! drives: that object may require more redundancy. An inline extent also stays, until it has been packed into a stripe.

use std::sync::Arc;

use cairn_core::ExtentId;
use cairn_jobs::Context;
use cairn_metadata::query::{self, LocatedPlace};
use cairn_state_machine::operation::{ProfileChange, VersionChoice};
use cairn_state_machine::rows::extent::ExtentRow;
use cairn_state_machine::rows::manifest::{ManifestRow, ManifestState};
use cairn_state_machine::rows::object::{Content, ObjectRow};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Operation, Row, RowError, RowSource};

use super::{Interruption, Round, SETTINGS_CHANGED, Transition, Versions};
use crate::policy::Policy;

const LOCATE_BATCH_MAX: usize = 256;

/// The extents to offload at a time. The number is large because each batch first waits for a round of the backup.
const BATCH_EXTENTS: usize = 16_000;

/// The extents of a version that are not remote.
#[derive(Default)]
struct LocalExtents {
    ids: Vec<ExtentId>,
    /// Whether some extent cannot move. The others then stay too, because the version keeps its class.
    must_stay: bool,
}

impl Transition {
    pub(super) async fn offload(
        &self,
        cx: &Context,
        policy: &Policy,
        profile: ProfileId,
        mut versions: Versions,
    ) -> Result<Round, Interruption> {
        let bucket = policy.bucket;
        let mut round = Round::default();
        while !versions.is_empty() {
            if let Some(reason) = self.context.wait_reason(cx)? {
                return Err(Interruption::Waiting(reason));
            }
            let view = self.context.stripes.client.read_stale();
            if !policy.is_current(&view)? {
                return Err(Interruption::Waiting(SETTINGS_CHANGED));
            }
            let mut batch = Vec::new();
            while batch.len() < BATCH_EXTENTS
                && let Some((key, version)) = versions.pop_front()
            {
                let Some(row) = query::version(&view, bucket, &key, VersionChoice::Exactly(version))? else { continue };
                let local = local_extents(&view, &row).await?;
                if local.ids.is_empty() {
                    round.complete.push(Operation::Profile(ProfileChange::Transition {
                        bucket,
                        key,
                        version,
                        profile,
                    }));
                } else if !local.must_stay {
                    let owner = Arc::new((key.clone(), version));
                    batch.extend(local.ids.into_iter().map(|id| (id, owner.clone())));
                    round.again.push_back((key, version));
                }
            }
            drop(view);
            round.has_moves |= !batch.is_empty();
            for extents in batch.chunks(2 * BATCH_EXTENTS) {
                if let Some(reason) = self.offsite.offload(cx, policy.bucket, extents).await? {
                    return Err(Interruption::Waiting(reason));
                }
            }
        }
        Ok(round)
    }
}

async fn local_extents(rows: &(impl RowSource + Sync), version: &ObjectRow) -> Result<LocalExtents, RowError> {
    let mut local = LocalExtents::default();
    let Some((attributes, content)) = version.object() else { return Ok(local) };
    // Copies of a large object share its manifest, while each extent still has only one reference. Only the manifest's reference
    // count therefore shows whether the extents are shared.
    if let Content::Manifest(id) = content {
        local.must_stay = ManifestRow::get(rows, id)?.is_none_or(|row| row.state != ManifestState::Referenced(1));
    }
    let mut at = 0;
    while at < attributes.size {
        for range in query::locate(rows, content, at..attributes.size, LOCATE_BATCH_MAX)? {
            at = range.object_offset + u64::from(range.length);
            if range.place != LocatedPlace::Remote {
                let is_shared = ExtentRow::get(rows, &range.extent)?.is_none_or(|row| row.references > 1);
                local.must_stay |= is_shared || matches!(range.place, LocatedPlace::Inline(_));
                local.ids.push(range.extent);
                // Stop at the first extent that must stay. A tenant can copy large objects at no cost, and reading every extent
                // of every copy would be expensive.
                if local.must_stay {
                    return Ok(local);
                }
            }
        }
        tokio::task::consume_budget().await;
    }
    Ok(local)
}
