//! Produces further plans when a scan finds more stripes to re-encode than fit into one plan. The cursor rereads the stripe rows
//! and reuses the scan's findings about missing chunks, so it makes no request to the drives.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_core::{Drives, StripeId};
use cairn_metadata::Client;
use cairn_placement::Layout;
use cairn_state_machine::rows::profile::ProfileId;

use super::{headroom, load_live_sizes, stripe_page};
use crate::error::RepairError;
use crate::plan::geometry::{GeometryPolicy, StripeAction};
use crate::plan::{PLAN_RESHAPES_MAX, Plan, Reshape, space};
use crate::status::health::Unavailable;

#[derive(Debug)]
pub(crate) struct ReshapeCursor {
    pub(super) policy: GeometryPolicy,
    pub(super) layout: Arc<Layout>,
    pub(super) rebalances: bool,
    pub(super) is_recovering: bool,
    /// The profiles whose stripes can be written with full redundancy without the unresponsive drives. `None` if all drives
    /// respond.
    pub(super) unaffected: Option<BTreeSet<ProfileId>>,
    /// The margins of the stripes that remain to be planned, lowest first. Each margin takes one pass over the stripe rows.
    pub(super) margins: BTreeSet<u8>,
    pub(super) after: Option<StripeId>,
    /// The stripes that the last plan had no space for.
    pub(super) left: Vec<Reshape>,
}

impl ReshapeCursor {
    /// Whether a re-encoding that is due may run now.
    pub(super) fn admits(&self, reshape: &Reshape) -> bool {
        // Never delay a stripe that may be readable only through the open files of a detached drive.
        if reshape.margin == 0 && self.policy.has_detached(&reshape.row) {
            return true;
        }
        // While a drive is unresponsive, re-encode only stripes whose new geometry does not depend on it. The drive will soon
        // return or be declared lost, and a geometry chosen now might then have to change again.
        let profile = reshape.row.profile();
        let is_final = self.unaffected.as_ref().is_none_or(|profiles| {
            profiles.contains(&profile) && reshape.to == self.layout.geometry(profile) && !reshape.is_degraded()
        });
        // Do not re-encode during a recovery: nodes are still joining, and no old copy would be freed.
        !self.is_recovering && (is_final || space::gains_first_parity(reshape))
    }

    /// The next plan, once the previous one has been executed. It is empty at the end, and if the drives lack space.
    pub async fn next_plan(
        &mut self,
        client: &Client,
        drives: &Drives,
        unavailable: &Unavailable,
    ) -> Result<Plan, RepairError> {
        let mut plan = Plan { reshapes: std::mem::take(&mut self.left), truncated: true, ..Plan::default() };
        // Wait until the local rows are current, so that the stripes that were just re-encoded are not planned again.
        client.read().await?;
        while let Some(&margin) = self.margins.first().filter(|_| plan.reshapes.len() < PLAN_RESHAPES_MAX) {
            let rows = client.read_stale();
            let page = stripe_page(&rows, self.after)?;
            self.after = page.last().map(|(stripe, _)| *stripe);
            if self.after.is_none() {
                self.margins.pop_first();
            }
            let mut found = Vec::new();
            for (stripe, row) in page {
                let (missing, unreachable) = unavailable.positions(stripe, &row);
                let must_move = self.rebalances && self.layout.is_misplaced(&row);
                let exposure = self.policy.exposure(stripe, &row, &missing);
                if let StripeAction::Reshape(to) = self.policy.action(&row, &missing, &unreachable, exposure, must_move)
                {
                    found.push(Reshape::without_size(stripe, row, &missing, &unreachable, to));
                }
            }
            found.retain(|reshape| reshape.margin == margin && self.admits(reshape));
            load_live_sizes(&rows, &mut found).await?;
            plan.reshapes.extend(found);
            tokio::task::yield_now().await;
        }
        // Remove duplicates: a stripe is found twice if its margin changed between two passes over the rows.
        let mut seen = BTreeSet::new();
        plan.reshapes.retain(|reshape| seen.insert(reshape.stripe));
        let headroom = headroom(&client.read_stale(), drives, self.policy.usable().iter().copied())?;
        // The geometries were fitted to the drives that had room during the scan. If those have changed, a new scan must follow.
        if headroom.iter().any(|drive| drive.room_bytes == 0 && self.policy.spreader().had_room(drive.drive)) {
            plan.reshapes.retain(|reshape| reshape.fitted_for.is_none());
        }
        self.left = space::limit(&mut plan, &headroom);
        Ok(plan)
    }
}
