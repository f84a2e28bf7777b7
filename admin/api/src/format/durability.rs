//! Describes automatic healing and the durability estimate.

use cairn_core::Geometry;

use crate::api::drive::DriveState;
use crate::api::durability::{Durability, Healing, NINES_MAX};
use crate::api::status::ClusterStatus;
use crate::api::verdict::{FindingKind, SafetyLevel};
use crate::format::advice::ADD_DRIVE;
use crate::format::safety::standard_tolerance;
use crate::format::{bytes, counted, duration};

/// Whether the next drive failure heals by itself, and what to do if it does not.
pub fn healing(status: &ClusterStatus, durability: &Durability) -> String {
    let delay = duration::elapsed(durability.delay_seconds);
    match durability.healing {
        Healing::Rebuild | Healing::Reencode if status.verdict().data.drives == Some(0) => {
            "not possible if one more drive fails: some data has no redundancy left".to_owned()
        }
        Healing::Rebuild => format!("automatic: the next drive to fail is rebuilt on the others after {delay}"),
        Healing::Reencode => format!(
            "automatic, but slow without a spare drive: if one more drive fails, data is re-encoded after at most {delay}"
        ),
        Healing::NeedsDrive if standard_tolerance(status) == Some(0) => "not possible without parity".to_owned(),
        Healing::NeedsDrive => {
            format!("not possible if one more drive fails: add a drive with {ADD_DRIVE}")
        }
        Healing::NeedsSpace => "not possible if one more drive fails: free some space or add a drive".to_owned(),
        Healing::Off => {
            "off (`--auto-heal=false`): when a drive fails, `cairn status` prints the command that replaces it"
                .to_owned()
        }
        Healing::Paused => "paused: run `cairn repair resume`".to_owned(),
    }
}

/// What will happen to the drives that have already failed, during their grace period.
pub fn pending_loss(status: &ClusterStatus) -> Option<String> {
    let grace = duration::elapsed(status.durability?.grace_seconds?);
    let failed = status.drives.iter().filter(|drive| drive.state == DriveState::Active && drive.has_failed()).count();
    if status
        .verdict()
        .findings
        .iter()
        .any(|finding| matches!(finding.kind, FindingKind::ReadOnly | FindingKind::BrokenLink))
    {
        return None;
    }
    // Do not announce a loss that repair will refuse to declare. Repair reports such a refusal in `hold_reason` only after the
    // grace period, so also check whether the verdict says that too many drives have failed.
    if failed == 0 || status.repair.hold_reason.is_some() || status.verdict().level == SafetyLevel::MayBeUnreadable {
        return None;
    }
    let standard: Geometry = status.standard.parse().ok()?;
    let left = status.drives.iter().filter(|drive| drive.state == DriveState::Active).count() - failed;
    let drives = counted(failed, "unavailable drive");
    if left == 0 || (left <= standard.tolerance() && !status.durability?.plain_copies) {
        return Some(format!("{drives} will not be declared lost, because too few drives would remain"));
    }
    let has_data = status.drives.iter().any(|drive| drive.has_failed() && drive.chunks > 0);
    let repair = match left >= standard.positions() {
        true if !has_data => "no data is left to rebuild",
        true => "then the data is rebuilt on the other drives",
        false if left <= standard.tolerance() => "then writes continue with less redundancy",
        false => "without a spare drive, the data is re-encoded later",
    };
    Some(format!("{drives} will be declared lost when the grace period of {grace} ends; {repair}"))
}

/// For example, `7 nines of durability per year (risk of any loss: at most 1 in 10^7)`.
pub fn summary(durability: &Durability) -> String {
    let cap = if durability.nines == NINES_MAX { "at least " } else { "" };
    let limit = if durability.metadata_nines < durability.data_nines { ", limited by the metadata" } else { "" };
    match durability.nines {
        0 => format!("less than 90% durability per year (risk of any loss: more than 10% a year){limit}"),
        nines => {
            let count = counted(nines, "nine");
            let risk = match nines {
                1..=3 => format!("up to {}% a year", ["10", "1", "0.1"][nines as usize - 1]),
                _ => format!("at most 1 in 10^{nines}"),
            };
            format!("{cap}{count} of durability per year (risk of any loss: {risk}){limit}")
        }
    }
}

pub fn assumptions(durability: &Durability) -> String {
    let operator = match durability.healing.is_automatic() {
        true => String::new(),
        false => format!(", an operator responds in {},", duration::elapsed(durability.delay_seconds)),
    };
    format!(
        "if {}% of drives fail per year, independently{} and a rebuild takes {} at {}/s ({})",
        durability.annual_failure_percent,
        if operator.is_empty() { "," } else { &operator },
        duration::estimate(durability.rebuild_seconds),
        bytes(durability.rebuild_bytes_per_second),
        if durability.rate_is_measured { "measured" } else { "assumed" }
    )
}
