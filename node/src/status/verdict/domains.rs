//! The part of the verdict about nodes and zones: whether the profiles survive one, and whether the data does what they say.

use cairn_admin_api::api::repair::RepairJobKind;
use cairn_admin_api::api::verdict::SafetyLevel::{Degraded, Safe, Unknown, Unprotected};
use cairn_admin_api::api::verdict::{FindingKind, SafetyFinding, SafetyMargin};
use cairn_admin_api::format::advice::{ADD_DRIVE, add_to_fullest_node};
use cairn_admin_api::format::{bytes, capacity, jobs};
use cairn_core::{FailureDomain, Geometry, Scheme};
use cairn_state_machine::rows::profile::ProfileId;

use super::{Findings, Observations, ProfileFacts};
use crate::status::survival::NODES_MIN;

/// Reports complete stripes that do not survive the failure domain of their profile.
pub(super) fn check_data(seen: &Observations<'_>, findings: &mut Findings) {
    for (id, profile) in &seen.profiles {
        let domain = profile.scheme.domain;
        if domain == FailureDomain::Drive {
            continue;
        }
        let mut exposed = Vec::new();
        let mut is_counted = true;
        for (_, geometry, margin) in seen.stripes().filter(|(of, ..)| of == id) {
            let survived = match domain {
                FailureDomain::Zone if profile.shape.zones() <= 1 => Some(0),
                FailureDomain::Zone => margin.zones,
                _ => margin.nodes,
            };
            // Stripes that lack chunks have findings of their own.
            if survived == Some(0) && margin.drives == geometry.tolerance() as i32 {
                exposed.push(geometry);
            }
            is_counted &= survived.is_some();
        }
        let lacks_domains = seen.profiles_in_use().contains(id) && profile.shape.fit(profile.scheme).is_none();
        if !exposed.is_empty() || lacks_domains {
            let message = format!("some {} data does not survive the loss of a {domain}", profile.class);
            let strongest = exposed.into_iter().max_by_key(|geometry| geometry.tolerance());
            let remedy = Some(remedy(seen, profile, strongest));
            let finding = SafetyFinding::new(FindingKind::TooFewNodes, Degraded, message);
            findings.0.push(SafetyFinding { remedy, is_effect: true, ..finding });
        } else if !is_counted {
            findings.add_effect(FindingKind::Unchecked, Unknown, "the redundancy check has not finished".to_owned());
        }
    }
}

/// The command that gives a profile this scheme.
fn command(class: &str, Scheme { geometry, domain }: Scheme) -> String {
    match class {
        "STANDARD" => format!("`cairn profile set-default {geometry} --survives {domain}`"),
        _ => format!("`cairn profile add {class} {geometry} --survives {domain}`"),
    }
}

/// The command that re-encodes the data of a class. It works before an upgrade is finalized, unlike narrowing by repair.
fn apply_command(class: &str) -> String {
    format!("`cairn profile apply BUCKET {class}` (BUCKET is each one in `cairn bucket ls` that uses {class})")
}

/// What makes the exposed stripes of a profile survive their failure domain. The obstacles come first. `strongest` is the
/// geometry with the most parity among those stripes.
fn remedy(seen: &Observations<'_>, profile: &ProfileFacts, strongest: Option<Geometry>) -> String {
    let ProfileFacts { class, scheme, shape } = profile;
    let status = seen.status;
    let exposed = &status.data.exposed;
    let domain = scheme.domain;
    if shape.fit(*scheme).is_none() {
        let lower = shape.fit_or_lower(*scheme).map_or(FailureDomain::Drive, |it| it.domain);
        return format!(
            "Too few {domain}s have drives for {}. Add a {domain}, or accept less protection with {}.",
            scheme.geometry,
            command(class, Scheme { domain: lower, ..*scheme })
        );
    }
    let apply = apply_command(class);
    if exposed.classes_lacking_domains.contains(class) {
        return format!(
            "The data has more parity than the profile, and too few {domain}s have drives for that. Add drives or a {domain}, or \
             re-encode it with {apply}."
        );
    }
    if status.repair.paused {
        return "Repair spreads the data after `cairn repair resume`.".to_owned();
    }
    if exposed.classes_needing_consent.contains(class) {
        let start = if seen.stores_domains {
            command(class, *scheme)
        } else if let Some(geometry) = strongest
            && geometry.tolerance() > scheme.geometry.tolerance()
            && let Some(same_parity) = shape.surviving_a_node(geometry)
        {
            // With less parity, `profile apply` would leave the data that several objects share.
            format!("{}, and then {apply}", command(class, same_parity))
        } else {
            apply
        };
        return format!(
            "The data must be re-encoded into narrower stripes, which take more space. Start that with {start}."
        );
    }
    if exposed.bytes_without_room > 0 {
        return format!(
            "About {} must move to other {domain}s, but their drives are too full. Delete objects, or run {}.",
            bytes(exposed.bytes_without_room),
            add_to_fullest_node(status)
        );
    }
    let active = |kind| jobs::active(&status.repair.jobs).find(|job| job.kind == kind);
    if let Some(job) = active(RepairJobKind::Rebalance).or_else(|| active(RepairJobKind::Recode)) {
        return format!("Wait for repair to spread the data ({}).", jobs::summary(job));
    }
    match status.nodes.iter().find(|node| node.drives > 0 && !node.responds()) {
        Some(node) => format!(
            "Repair spreads the data when node {} has returned, or after `cairn node rm {} --gone --wait`.",
            node.name(),
            node.id
        ),
        None => "Repair spreads the data after its next scan, which `cairn repair run` starts now.".to_owned(),
    }
}

/// Reports what an installation in which nothing has failed is not set up to survive.
pub(super) fn check_profiles(seen: &Observations<'_>, metadata: SafetyMargin, findings: &mut Findings) {
    let in_use = seen.profiles_in_use();
    let in_use = || seen.profiles.iter().filter(|(id, _)| in_use.contains(id));
    for (id, profile) in in_use() {
        let ProfileFacts { class, scheme, shape } = profile;
        if scheme.domain == FailureDomain::Drive {
            // A profile without parity has a finding of its own.
            if scheme.geometry.tolerance() > 0 && seen.status.nodes.len() >= NODES_MIN {
                let message = format!(
                    "{class} ({}) has the failure domain drive, so nothing ensures that its data survives the loss of a node",
                    scheme.geometry
                );
                let remedy = match shape.surviving_a_node(scheme.geometry) {
                    Some(better) if better.geometry != scheme.geometry && !seen.stores_domains => {
                        format!("Run {}, and then {}.", command(class, better), apply_command(class))
                    }
                    Some(better) => format!("Run {}.", command(class, better)),
                    None => "All drives that it may use are on one node. Add drives for it on other nodes, and check the status again.".to_owned(),
                };
                findings.add_with_remedy(FindingKind::NoNodeSurvived, Unprotected, message, remedy);
            }
        } else if *id == ProfileId::STANDARD && !shape.stays_writable(*scheme) {
            let domain = scheme.domain;
            let message = format!("uploads stop while the {domain} with the most drives is down");
            let mut remedy = format!(
                "Writes with {} need {} drives. Run {ADD_DRIVE} on the other {domain}s until they have that many together.",
                scheme.geometry,
                scheme.geometry.tolerance() + 1
            );
            if shape.stays_writable(shape.default_scheme()) {
                remedy += &format!(" You can also run {}.", command(class, shape.default_scheme()));
            }
            findings.add_with_remedy(FindingKind::WritesNeedEveryNode, Safe, message, remedy);
        } else if *id == ProfileId::STANDARD
            && let Some(node) = capacity::node_needed_for_uploads(seen.status)
        {
            let message = format!("uploads stop while node {} is down, because other drives are full", node.name());
            let remedy = format!("Delete objects, or run {}.", add_to_fullest_node(seen.status));
            findings.add_with_remedy(FindingKind::WritesNeedEveryNode, Safe, message, remedy);
        }
    }
    let wanted = in_use().map(|(_, profile)| profile.scheme.domain).max().unwrap_or_default();
    let (domain, remedy) = if wanted >= FailureDomain::Node && metadata.nodes == Some(0) {
        (FailureDomain::Node, "Add nodes until three are voters. The third needs no space for chunks")
    } else if wanted == FailureDomain::Zone && metadata.zones == Some(0) {
        (FailureDomain::Zone, "Add voters until no zone has half of them. A voter needs no space for chunks")
    } else {
        return;
    };
    let message = format!("the data survives the loss of a {domain}, but the quorum of the metadata does not");
    findings.add_with_remedy(
        FindingKind::WeakMetadata,
        Unprotected,
        message,
        format!("{remedy} (docs/how-to/two-servers.md)."),
    );
}
