//! Describes changes of nodes, drives, storage classes, backups, alerts, targets and the pairing with another site.

use cairn_core::{DriveId, NodeId};
use cairn_state_machine::operation::{
    BackupChange, Location, NewDrive, ProfileChange, RepairCommand, StandbyChange, TargetChange,
};
use cairn_state_machine::rows::alert::AlertSettingsRow;
use cairn_state_machine::rows::backup::{BackupDestination, BackupRow, BackupTarget, BucketBackup};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::role::{RoleEvent, SiteRole};
use cairn_state_machine::rows::standby::PeerRow;
use cairn_state_machine::rows::target::TargetKind;
use cairn_state_machine::rows::topology::{DriveRow, DriveState, NodeRow, VoterRow};

use super::{Change, Describer, duration, list, or_unlimited, quote, quote_all, quote_or_none};

pub(super) fn drives(drives: &[NewDrive]) -> String {
    format!("the drives {}", quote_all(drives.iter().map(|drive| &drive.label)))
}

pub(super) fn location(Location { node, address, drives, name }: &Location) -> String {
    let (name, address) = (quote_or_none(name), quote_or_none(address));
    let mut text = format!("node {node} has the name {name} and the address {address}");
    if !drives.is_empty() {
        text.push_str(&format!(", and the drives {}", quote_all(drives.iter().map(|(_, path)| path))));
    }
    text
}

pub(super) fn target(name: &str, change: &TargetChange) -> String {
    let (verb, row) = match change {
        TargetChange::Add(row) => ("added", row),
        TargetChange::Replace(_, row) => ("replaced", row),
        TargetChange::Remove => return format!("removed target {}", quote(name)),
    };
    let buckets =
        if row.buckets.is_empty() { "all".to_owned() } else { list(row.buckets.iter().map(ToString::to_string)) };
    // The path of a webhook can be a secret, and a record cannot be deleted.
    let end = row.address.match_indices('/').nth(2).filter(|_| row.kind == TargetKind::Webhook);
    let address = quote(end.map_or(&row.address, |(end, _)| &row.address[..end]));
    let (name, kind) = (quote(name), row.kind.name());
    format!("{verb} target {name} ({kind} at {address}) for these buckets of account {}: {buckets}", row.account)
}

fn role_name(role: SiteRole) -> &'static str {
    match role {
        SiteRole::Primary => "the primary",
        SiteRole::Stopped => "stop writing for a switch",
        SiteRole::Standby => "the standby",
        SiteRole::Candidate => "request a switch",
        SiteRole::Fenced => "refuse writes (fenced)",
    }
}

impl Describer<'_> {
    pub(super) fn node(self, id: NodeId) -> String {
        match self.get::<NodeRow>(&id).and_then(|row| row.name.or(row.address)) {
            Some(name) => format!("node {} ({id})", quote(&name)),
            None => format!("node {id}"),
        }
    }

    pub(super) fn member(self, member: u64) -> String {
        let node = self.get::<VoterRow>(&member).and_then(|row| row.node);
        node.map_or_else(|| format!("member {member}"), |node| self.node(node))
    }

    pub(super) fn drive(self, id: DriveId) -> String {
        match self.get::<DriveRow>(&id) {
            Some(row) => format!("drive {} ({id})", quote(&row.label)),
            None => format!("drive {id}"),
        }
    }

    /// `None` for a node that only restarts.
    pub(super) fn registered_node(self, node: NodeId, zone: &str, added: &[NewDrive]) -> Option<Change> {
        let is_known = |drive: &NewDrive| self.get::<DriveRow>(&drive.id).is_some();
        let is_new = self.get::<NodeRow>(&node).is_none();
        if !is_new && added.iter().all(is_known) {
            return None;
        }
        let zone = if zone.is_empty() { String::new() } else { format!(" in zone {}", quote(zone)) };
        let text = format!("registered {}{zone} with {}", self.node(node), drives(added));
        // A new node receives all secrets, and anyone who has a join token can add one.
        Some(Change { is_security_event: is_new, ..Change::of_cluster(text) })
    }

    pub(super) fn drive_state(self, id: DriveId, to: DriveState) -> String {
        let drive = self.drive(id);
        match to {
            DriveState::Active => format!("returned {drive} to service"),
            DriveState::Draining => format!("started draining {drive}"),
            DriveState::Lost => format!("declared {drive} lost"),
            DriveState::Removed => format!("removed {drive}"),
        }
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn profile(self, change: &ProfileChange) -> Option<String> {
        Some(match change {
            ProfileChange::Put { class, geometry, domain: Some(domain), .. } => {
                format!("gave storage class {} the geometry {geometry} and the failure domain {domain}", quote(class))
            }
            ProfileChange::Put { class, geometry, .. } => {
                format!("gave storage class {} the geometry {geometry}", quote(class))
            }
            ProfileChange::SetDriveClass { drive, drive_class } => {
                format!("set the class of {} to {}", self.drive(*drive), quote_or_none(drive_class))
            }
            ProfileChange::SetDrives { class, drive_class } => {
                format!("set the drive class of storage class {} to {}", quote(class), quote_or_none(drive_class))
            }
            ProfileChange::AddRemote { class, .. } => format!("added the remote storage class {}", quote(class)),
            ProfileChange::SetForStripe { .. }
            | ProfileChange::SetForExtent { .. }
            | ProfileChange::Reencoded { .. }
            | ProfileChange::Transition { .. }
            | ProfileChange::RenameClass { .. } => return None,
        })
    }

    pub(super) fn repair(self, command: RepairCommand) -> Option<String> {
        Some(match command {
            RepairCommand::Pause(true) => "paused repair".to_owned(),
            RepairCommand::Pause(false) => "resumed repair".to_owned(),
            RepairCommand::Throttle { bytes_per_second, .. } => {
                format!("set the rate of repair to {} bytes per second", or_unlimited(bytes_per_second))
            }
            RepairCommand::Rebalance => "started rebalancing".to_owned(),
            RepairCommand::StopRebalancing(_) if self.is_requested => "stopped rebalancing".to_owned(),
            RepairCommand::StopRebalancing(_) | RepairCommand::Run => return None,
        })
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn backup(self, change: &BackupChange) -> Option<Change> {
        Some(match change {
            BackupChange::SetDrives(true) => Change::of_cluster("enabled the backup on the cluster's drives"),
            BackupChange::SetDrives(false) => {
                Change::of_cluster("disabled the backup on the cluster's drives").with_alert()
            }
            BackupChange::SetExternal(None) => Change::of_cluster("disabled the external backup").with_alert(),
            // Even a first backup is reported, because it gives its location the cluster secret and all access keys.
            BackupChange::SetExternal(Some(destination)) | BackupChange::ReplaceExternal(destination, _) => {
                Change::of_cluster(self.external_backup(destination)).with_alert()
            }
            BackupChange::TakeOver { .. } => Change::of_cluster("took over the location of the external backup"),
            BackupChange::SetBucket(id, BucketBackup::Excluded) => {
                self.of_bucket(*id, "excluded the bucket from the external backup".into()).with_alert()
            }
            BackupChange::SetBucket(id, BucketBackup::Included) => {
                self.of_bucket(*id, "included the bucket in the external backup".into())
            }
            BackupChange::AllowRemote(id, is_allowed) => {
                let verb = if *is_allowed { "allowed" } else { "forbade" };
                self.of_bucket(*id, format!("{verb} transitions to remote storage classes"))
            }
            BackupChange::SetBucket(_, BucketBackup::HoldsBackup)
            | BackupChange::Report { .. }
            | BackupChange::PutFile(..)
            | BackupChange::RemoveFile(_)
            | BackupChange::Claim { .. }
            | BackupChange::Pack { .. } => return None,
        })
    }

    fn external_backup(self, destination: &BackupDestination) -> String {
        let before = self.get::<BackupRow>(&BackupTarget::External).filter(|row| row.enabled);
        let url = quote(&destination.url);
        let action = match before.and_then(|row| row.destination) {
            None => format!("enabled the external backup at {url}"),
            Some(before) if before.url == destination.url => format!("changed the external backup at {url}"),
            Some(before) => format!("moved the external backup to {url} from {}", quote(&before.url)),
        };
        let options = destination.options();
        let contents = if options.copies_data { "objects and metadata" } else { "metadata only" };
        let lock =
            options.lock_seconds.map_or_else(|| "not locked".to_owned(), |it| format!("locked for {}", duration(it)));
        format!("{action}: {contents}, kept for {}, {lock}", duration(destination.window_seconds))
    }

    /// Names the alerts, but not their URLs, which are secrets.
    pub(super) fn alerts(self, after: &AlertSettingsRow) -> Change {
        let before = self.get::<AlertSettingsRow>(&()).unwrap_or_default();
        let mut sentences = Vec::new();
        for (name, _) in before.alerts.iter().filter(|(name, receiver)| after.alerts.get(*name) != Some(receiver)) {
            sentences.push(format!("removed the alert {}", quote(name)));
        }
        // If the previous settings could not be read, an alert may have been removed.
        let is_security_event = !sentences.is_empty() || before.changed != after.changed;
        for (name, _) in after.alerts.iter().filter(|(name, receiver)| before.alerts.get(*name) != Some(receiver)) {
            sentences.push(format!("added the alert {}", quote(name)));
        }
        for (name, seconds) in after.thresholds.iter().filter(|(name, it)| before.thresholds.get(*name) != Some(it)) {
            sentences.push(format!("set the threshold of {} to {}", quote(name), duration(*seconds)));
        }
        if sentences.is_empty() {
            sentences.push("saved the settings of the alerts".to_owned());
        }
        Change { is_security_event, ..Change::of_cluster(sentences.join("; ")) }
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn standby(self, change: &StandbyChange) -> Option<Change> {
        let peer = || self.get::<PeerRow>(&()).map_or_else(|| "unknown".to_owned(), |peer| quote(&peer.address.url));
        Some(match change {
            StandbyChange::Pair(site, peer) => {
                let action = if site.is_primary() { "invited a standby at" } else { "made this site the standby of" };
                Change::of_cluster(format!("{action} {}", quote(&peer.address.url))).with_alert()
            }
            StandbyChange::Accept(..) => {
                Change::of_cluster(format!("paired with the site at {}, which has presented the token", peer()))
                    .with_alert()
            }
            StandbyChange::SetAddress(address) => {
                Change::of_cluster(format!("set the address of the other site to {}", quote(&address.url))).with_alert()
            }
            StandbyChange::PutSiteKey(id, _) => {
                Change::of_cluster(format!("added root key {} as the site key", quote(id))).with_alert()
            }
            StandbyChange::SetKeep(seconds) => {
                Change::of_cluster(format!("set the history that a standby keeps to {}", duration(*seconds)))
            }
            StandbyChange::Remove => {
                Change::of_cluster(format!("ended the pairing with the site at {}", peer())).with_alert()
            }
            StandbyChange::Role(_, event) => Change::of_cluster(self.role(*event)?).with_alert(),
            StandbyChange::SetTokens(..)
            | StandbyChange::Hold(..)
            | StandbyChange::Track(_)
            | StandbyChange::Untrack(_)
            | StandbyChange::Report(_) => return None,
        })
    }

    /// `None` for an event that the server has observed and that changes nothing.
    fn role(self, event: RoleEvent) -> Option<String> {
        let site = self.get::<ClusterRow>(&()).and_then(|cluster| cluster.site);
        let after = site.and_then(|site| site.state.after(event, site.has_odd_terms));
        let manner = if event == RoleEvent::Force { " by force" } else { "" };
        match after {
            Some(state) => Some(format!("made this site {}{manner}", role_name(state.role))),
            None if site.is_none() || self.is_requested => {
                Some(format!("requested a change of this site's role{manner}"))
            }
            None => None,
        }
    }
}
