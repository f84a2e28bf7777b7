//! Why a standalone server that cannot write to half of its log's drives is read-only, instead of continuing without them.

use std::collections::BTreeSet;

use cairn_admin_api::format::advice::ADD_DRIVE;
use cairn_admin_api::format::counted;
use cairn_core::DriveId;
use tokio_util::sync::CancellationToken;

pub const MOVE_STATE: &str = "If the disk of the state directory accepts no writes, stop the server, copy that directory to a disk that \
    works with `cp -a`, and from then on always start the server with --state and the new path.";

#[derive(Debug, Clone)]
pub struct ReadOnlyMode {
    pub missing: BTreeSet<DriveId>,
    pub reason: ReadOnlyReason,
    /// Cancelled by `cairn drive replace` or `cairn drive add`, which makes the server restart without the missing drives.
    pub given_up: CancellationToken,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadOnlyReason {
    Full,
    Unreadable {
        stripes: u64,
    },
    /// No data drive accepts writes, so the log has no drive to continue on.
    Unwritable,
    VoteFailed(String),
    /// There is no usable witness. The remaining drives are still known to be current, because this process saw the others fail.
    NoWitness,
    AutoHealOff,
}

impl ReadOnlyMode {
    /// Whether giving up the missing drives is known to lose nothing.
    pub fn can_give_up(&self) -> bool {
        matches!(self.reason, ReadOnlyReason::NoWitness | ReadOnlyReason::AutoHealOff)
    }

    /// Advice for the operator. `data_drive` is a missing data drive, or `None` if only metadata drives are missing.
    pub fn remedy(&self, data_drive: Option<DriveId>) -> String {
        let ids = id_list(&self.missing);
        let restart =
            "Reattach the missing drives and restart the server. If they are permanently lost, restart it with";
        let cause = match &self.reason {
            ReadOnlyReason::Full => {
                return "A drive is full: free some space on it, and restart the server.".to_owned();
            }
            ReadOnlyReason::Unwritable => {
                return format!(
                    "No disk accepts writes, so keep the server running, and run {ADD_DRIVE}. The server then continues on the new \
                     drive, and copies everything that can be read to it. If the disk is sound (see `dmesg`), you can instead \
                     stop the server, unmount the disk, check its filesystem, and mount it again. See docs/how-to/disk-errors.md."
                );
            }
            ReadOnlyReason::VoteFailed(error) => {
                return format!("Make the state directory writable ({error}), and restart the server. {MOVE_STATE}");
            }
            ReadOnlyReason::Unreadable { stripes } => {
                return format!(
                    "{restart} `--without {ids} --accept-loss`; that gives up {}.",
                    counted(stripes, "stripe")
                );
            }
            ReadOnlyReason::NoWitness => "it has no usable witness",
            ReadOnlyReason::AutoHealOff => "--auto-heal is false",
        };
        let action = match data_drive {
            Some(drive) => {
                format!("Run `cairn drive replace {drive} DIR` (DIR is an empty directory on a new disk), or restart")
            }
            None => "Restart".to_owned(),
        };
        format!(
            "{action} the server with the missing drives or with `--without {ids}`. This loses no data. It does not continue by itself, \
             because {cause}."
        )
    }
}

/// Formats drive ids as the value of `--without`.
pub fn id_list<'a>(drives: impl IntoIterator<Item = &'a DriveId>) -> String {
    drives.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}
