//! What the stripes of each profile survive, now and after a planned change of the profile or the drives.

use std::collections::BTreeSet;

use cairn_admin_api::api::profile::{Survival, SurvivalChange};
use cairn_core::{ClusterShape, DriveId, FailureDomain, Scheme};
use cairn_placement::Layout;
use cairn_state_machine::Operation;
use cairn_state_machine::operation::ProfileChange;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};

use crate::api_error::{Result, conflict};

/// With this many nodes or zones, narrower stripes are a better answer to the loss of drives than a smaller failure domain. With
/// two, narrowing would at least double the size of the data.
const DOMAINS_TO_NARROW_MIN: usize = 3;

/// With fewer nodes, the quorum is lost with one of them, so no profile is expected to survive a node.
pub(super) const NODES_MIN: usize = 3;

/// What a new stripe of the profile survives if nothing has failed. Units larger than its failure domain do not count, because
/// a stripe ceases to survive them as soon as a drive is full.
pub fn of(layout: &Layout, profile: ProfileId) -> Survival {
    let wanted = layout.scheme(profile);
    let drives = layout.expected_drives_of(profile);
    let shape = layout.shape(drives.iter().copied());
    let geometry = shape.fit_or_lower(wanted).unwrap_or(wanted).geometry;
    let survived = layout.survived(profile, drives, wanted);
    Survival {
        geometry: geometry.to_string(),
        domain: wanted.domain,
        drives: geometry.tolerance(),
        stops_uploads: wanted.domain > FailureDomain::Drive && !shape.stays_writable(wanted),
        nodes: (shape.nodes() > 1).then_some(if wanted.domain >= FailureDomain::Node { survived.nodes } else { 0 }),
        zones: (shape.zones() > 1 && (wanted.domain == FailureDomain::Zone || survived.zones == 0))
            .then_some(survived.zones),
    }
}

/// The first profile for zones that a change of a node's zone weakens: it has fewer zones or narrower stripes in `after`, or its
/// uploads then stop with a zone.
pub fn first_weakened(before: &Layout, after: &Layout) -> Option<SurvivalChange> {
    for (id, row) in before.profiles().filter(|(_, row)| row.domain == Some(FailureDomain::Zone)) {
        let scheme = before.scheme(id);
        let [old, new] = [before, after].map(|layout| layout.shape(layout.expected_drives_of(id)));
        let width = |shape: &ClusterShape| shape.fit(scheme).map(|fitted| fitted.geometry.k());
        let stops_uploads = old.stays_writable(scheme) && !new.stays_writable(scheme);
        if new.zones() < old.zones() || width(&new) < width(&old) || stops_uploads {
            let class = row.class.clone();
            return Some(SurvivalChange { class, before: Some(of(before, id)), after: of(after, id) });
        }
    }
    None
}

/// The failure domain that a profile keeps when its drives shrink to `remaining`.
fn remaining_domain(wanted: Scheme, before: &ClusterShape, remaining: &ClusterShape) -> FailureDomain {
    let written = before.fit_or_lower(wanted).unwrap_or(wanted).geometry;
    for domain in wanted.domain.and_smaller() {
        let Some(fitted) = remaining.fit(Scheme { geometry: written, domain }) else { continue };
        let is_narrowed_for_domain = Some(fitted.geometry) != written.narrowed_to(remaining.drives());
        if !is_narrowed_for_domain || remaining.domains(domain) >= DOMAINS_TO_NARROW_MIN {
            return domain;
        }
    }
    FailureDomain::Drive
}

/// The effect of a drain or a removal on the profiles.
#[derive(Debug, Default)]
pub struct Departure {
    pub changes: Vec<SurvivalChange>,
    /// The profiles whose failure domain is lowered, with their new rows.
    lowered: Vec<(ProfileId, ProfileRow)>,
}

impl Departure {
    pub fn of(layout: &Layout, leaving: &BTreeSet<DriveId>) -> Self {
        let remaining = layout.without_drives(leaving);
        let mut departure = Self::default();
        for (id, row) in layout.profiles() {
            // A failure domain that is not stored yet follows the drives by itself.
            let domain = row.domain.map(|_| {
                let [before, after] = [layout, &remaining].map(|it| it.shape(it.expected_drives_of(id)));
                remaining_domain(layout.scheme(id), &before, &after)
            });
            let new_row = ProfileRow { domain, ..row.clone() };
            let after = of(&remaining.with_profile(id, new_row.clone()), id);
            departure.changes.push(SurvivalChange { class: row.class.clone(), before: Some(of(layout, id)), after });
            if domain != row.domain {
                departure.lowered.push((id, new_row));
            }
        }
        departure
    }

    /// `layout` with the lowered failure domains.
    pub fn apply_to(&self, mut layout: Layout) -> Layout {
        for (id, row) in &self.lowered {
            layout = layout.with_profile(*id, row.clone());
        }
        layout
    }

    /// The operations that must accompany the departure. Fails if it lowers a failure domain without consent.
    pub fn confirm(self, allow_lower_redundancy: bool) -> Result<Vec<Operation>> {
        for change in &self.changes {
            if !allow_lower_redundancy && let Some(domain) = change.lost_domain() {
                return Err(conflict(format_args!(
                    "{} would no longer survive the loss of a {domain}, and this was not confirmed",
                    change.class
                )));
            }
        }
        let lower = |(id, row): (ProfileId, ProfileRow)| {
            Operation::Profile(ProfileChange::Put {
                id,
                class: row.class,
                geometry: row.geometry,
                from: Some(row.geometry),
                allow_lower_redundancy: true,
                domain: row.domain,
            })
        };
        Ok(self.lowered.into_iter().map(lower).collect())
    }
}

#[cfg(test)]
mod tests {
    use FailureDomain::{Drive, Node};

    use super::*;

    #[test]
    fn domain_is_lowered_only_if_fewer_than_three_nodes_would_need_narrower_stripes() {
        let table: [(&str, &[usize], &[usize], FailureDomain); 6] = [
            ("8+4", &[6, 6, 6, 6], &[6, 6, 6], Node),
            ("8+4", &[6, 6, 4], &[6, 6, 3], Node),
            ("8+4", &[6, 6, 6], &[6, 6], Drive),
            ("2+2", &[6, 6, 6], &[6, 6], Node),
            ("4+2", &[2, 2, 2], &[2, 2], Node),
            ("1+1", &[2, 2], &[2], Drive),
        ];
        for (geometry, before, after, expected) in table {
            let [before, after] = [before, after].map(|nodes| ClusterShape::new(nodes.iter().map(|&it| ("", it))));
            let wanted = Scheme { geometry: geometry.parse().unwrap(), domain: Node };
            assert_eq!(remaining_domain(wanted, &before, &after), expected, "{geometry} on {after:?}");
        }
    }
}
