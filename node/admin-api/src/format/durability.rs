//! Describes automatic healing and the durability estimate.

use crate::api::drive::{Drive, DriveState};
use crate::api::durability::{Durability, Healing, NINES_MAX};
use crate::api::status::ClusterStatus;
use crate::format::{bytes, counted, duration};

/// Whether the next drive failure heals by itself, and what to do if it does not.
pub fn healing(durability: &Durability) -> String {
    let delay = duration::elapsed(durability.delay_seconds);
    match durability.healing {
        Healing::Rebuild => format!("automatic: the next drive to fail is rebuilt on the others after {delay}"),
        Healing::Reencode => format!(
            "automatic, but slow without a spare drive: if one more drive fails, data is re-encoded after {delay}"
        ),
        Healing::NeedsDrive => {
            "not possible if one more drive fails: add a drive with `cairn drive add DIR`".to_owned()
        }
        Healing::NeedsSpace => "not possible if one more drive fails: free some space or add a drive".to_owned(),
        Healing::Off => "off (`--auto-heal=false`): replace a failed drive with `cairn drive replace`".to_owned(),
        Healing::Paused => "paused: run `cairn repair resume`".to_owned(),
    }
}

/// What will happen to the drives that have already failed, during their grace period.
pub fn pending_loss(status: &ClusterStatus) -> Option<String> {
    let grace = duration::elapsed(status.durability?.grace_seconds?);
    let has_failed =
        |drive: &&Drive| drive.state == DriveState::Active && drive.problem.is_some() && !drive.out_of_space;
    let failed = status.drives.iter().filter(has_failed).count();
    (failed > 0 && status.repair.hold_reason.is_none()).then(|| {
        let drives = counted(failed, "unavailable drive");
        format!("{drives} will be declared lost when the grace period of {grace} ends; then the data is repaired")
    })
}

/// For example, `7 nines of durability per year (risk of any loss: at most 1 in 10^7)`.
pub fn summary(durability: &Durability) -> String {
    let cap = if durability.nines == NINES_MAX { "at least " } else { "" };
    let limit = if durability.metadata_nines < durability.data_nines { ", limited by the metadata" } else { "" };
    let risk = match durability.nines {
        0 => String::new(),
        nines => format!(" (risk of any loss: at most 1 in 10^{nines})"),
    };
    format!("{cap}{} of durability per year{risk}{limit}", counted(durability.nines, "nine"))
}

pub fn assumptions(durability: &Durability) -> String {
    let operator = match durability.healing.is_automatic() {
        true => String::new(),
        false => format!(", an operator responds in {},", duration::elapsed(durability.delay_seconds)),
    };
    format!(
        "if {}% of drives fail per year, independently{} and repair runs at {}/s ({}), for {}",
        durability.annual_failure_percent,
        if operator.is_empty() { "," } else { &operator },
        bytes(durability.rebuild_bytes_per_second),
        if durability.rate_is_measured { "measured" } else { "assumed" },
        duration::estimate(durability.rebuild_seconds)
    )
}
