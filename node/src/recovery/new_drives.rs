//! A restore onto new, empty drives, from a backup that has the object data (`docs/design/backup.md#objects`).
//!
//! Only the metadata is copied. The old drives are recorded as lost drives of the new node. Reads therefore fall back to the
//! backup, and repair fills the new drives from it, as it does for any lost stripe.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use cairn_admin_api::format::{bytes, counted};
use cairn_backup::store::Location;
use cairn_core::FailureDomain;
use cairn_core::{Geometry, WallTime};
use cairn_metadata::query::{self, StoredVersion, VERSION_TABLES};
use cairn_metadata::restore::Restored;
use cairn_objects::MasterKeys;
use cairn_objects::encryption::rewrap::MasterKeyId;
use cairn_repair::scan::drive_states;
use cairn_state_machine::operation::{self, BackupChange, DriveMove, ProfileChange};
use cairn_state_machine::rows::backup::{BackupDestination, BackupFileRow, BackupRow, BackupTarget};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::topology::{DriveState, FORMER_DRIVE_PREFIX};
use cairn_state_machine::{Operation, Row, RowError, RowSource};

use super::Refusal;
use super::plan::Findings;
use super::stopped_node::StoppedNode;
use crate::backup::{ExternalSettings, settings_key};
use crate::config::master_keys;
use crate::config::node::NodeConfig;
use crate::config::state_dir::{nodes_path, spare_nodes_path};
use crate::drives::markers::unfinished_restore;
use crate::drives::names::{Names, registered_nodes};
use crate::drives::topology::{PATH_BYTES_MAX, new_drive};
use crate::environment::Environment;

const OPERATIONS_PER_PROPOSAL: usize = 256;

/// What the restored node will be.
#[derive(Debug, Clone, Default)]
pub struct NewNode {
    /// False for a standalone server.
    pub is_cluster_node: bool,
    pub zone: String,
    /// The geometry for STANDARD, and for any profile that needs more drives than there are. By setting it, the operator accepts
    /// less redundancy.
    pub geometry: Option<Geometry>,
    pub master_keys: MasterKeys,
    /// Read a locked backup as it was at this time.
    pub as_of: Option<WallTime>,
}

impl NewNode {
    /// Returns `None` if a server has already run on one of the drives.
    pub fn from_config(
        env: &Environment,
        config: &NodeConfig,
        geometry: Option<Geometry>,
    ) -> anyhow::Result<Option<Self>> {
        if !unfinished_restore::are_unused(&*env.files, &config.drives) {
            return Ok(None);
        }
        let state = &config.state;
        // Refuse a state directory that a server has used: its witness and drive list may belong to a production server.
        if [nodes_path(state), spare_nodes_path(state), state.join("metrics-history")].iter().any(|path| path.exists())
        {
            return Err(Refusal::StateInUse(state.clone()).into());
        }
        let master_keys =
            master_keys::open(config.master_keys.as_deref(), config.vault.as_ref(), &config.all_drives())?;
        Ok(Some(Self {
            is_cluster_node: config.is_cluster_node(),
            zone: config.zone.clone(),
            geometry,
            master_keys,
            as_of: None,
        }))
    }

    /// Changes the restored rows to describe this node, and the settings with which this node reaches the backup.
    pub(super) fn amend(
        &self,
        node: &StoppedNode,
        settings: &ExternalSettings,
        restored: &mut Restored,
        findings: &mut Findings,
    ) -> anyhow::Result<()> {
        let rows = restored.rows();
        // Fit the profiles to the drives first. Until the first bucket exists, registering drives changes STANDARD, and the
        // profile change, which names the previous geometry, would then be rejected.
        let mut operations = self.fit_profiles(&rows, node, findings)?;
        operations.extend(replace_drives(&rows, node)?);
        operations.extend(findings.is_drill.then_some(Operation::Backup(BackupChange::SetDrives(false))));
        operations.push(Operation::SetZone(node.locked.node(), self.zone.clone()));
        for (name, _) in BackupFileRow::all(&rows)? {
            operations.push(Operation::Backup(BackupChange::RemoveFile(name)));
        }
        let destination = destination(&rows, node, settings, self.as_of)?;
        let before = BackupRow::of(&rows, BackupTarget::External)?;
        if !findings.is_drill && before.is_locked() && before.destination.is_some_and(|to| to.url != destination.url) {
            findings.warnings.push(
                "The backup was locked at another location. Unless this one has Object Lock too, neither the backup nor locked \
                 objects in a remote storage class are protected from deletion: move it to such a bucket after the restore."
                    .to_owned(),
            );
        }
        operations.push(Operation::Backup(BackupChange::SetExternal(Some(destination))));
        operations.chunks(OPERATIONS_PER_PROPOSAL).for_each(|proposal| restored.amend(proposal.to_vec()));

        let missing = Vec::from_iter(missing_master_keys(&rows, &self.master_keys)?);
        if !missing.is_empty() {
            findings.warnings.push(format!(
                "These master keys are missing or wrong: {}. The backup does not contain them. The objects that they encrypt cannot \
                 be read until the server is started with them, in --master-keys or [vault].",
                missing.join(", ")
            ));
        }
        if self.as_of.is_some() && !findings.is_drill {
            findings.warnings.push("After --as-of, the server only reads this location. It has no backup until you enable one at a new location.".to_owned());
        }
        if settings.s3.as_ref().is_some_and(|s3| s3.session_token.is_some()) {
            findings.warnings.push(
                "The server reads the objects with these temporary credentials, so reads fail once they expire."
                    .to_owned(),
            );
        }
        Ok(())
    }

    fn fit_profiles(
        &self,
        rows: &impl RowSource,
        node: &StoppedNode,
        findings: &mut Findings,
    ) -> anyhow::Result<Vec<Operation>> {
        let drives = node.locked.dirs().len();
        let awaits_nodes = self.is_cluster_node && !findings.is_drill;
        let suggested = Geometry::standard_for(drives);
        let fitted = |geometry: Geometry| if awaits_nodes { Some(geometry) } else { geometry.narrowed_to(drives) };
        let mut operations = Vec::new();
        for (id, row) in query::profiles(rows)? {
            let (class, before) = (row.class, row.geometry);
            let chosen =
                self.geometry.filter(|_| id == ProfileId::STANDARD || fitted(before).is_none()).unwrap_or(before);
            let geometry = fitted(chosen).or(findings.is_drill.then_some(suggested));
            let geometry = geometry.ok_or_else(|| Refusal::TooFewDrives {
                class: class.clone(),
                geometry: chosen,
                drives,
                suggested,
            })?;
            if id == ProfileId::STANDARD && !findings.is_drill {
                check_space(node, geometry, findings);
            }
            if geometry != before {
                let survived = counted(geometry.tolerance(), "drive");
                let less = if geometry.tolerance() < before.tolerance() { ", FEWER THAN BEFORE" } else { "" };
                findings.warnings.push(format!(
                    "{class} changes from {before} to {geometry}, and survives the loss of {survived}{less}."
                ));
            }
            // One server survives no node or zone.
            let lost_domain = row.domain.filter(|&domain| domain > FailureDomain::Drive && !awaits_nodes);
            if let Some(domain) = lost_domain {
                findings
                    .warnings
                    .push(format!("On this one server, {class} no longer survives the loss of a {domain}."));
            }
            if geometry != before || lost_domain.is_some() {
                let domain = lost_domain.map(|_| FailureDomain::Drive);
                let change = ProfileChange::Put {
                    id,
                    class,
                    geometry,
                    from: Some(before),
                    allow_lower_redundancy: true,
                    domain,
                };
                operations.push(Operation::Profile(change));
            }
        }
        Ok(operations)
    }
}

fn check_space(node: &StoppedNode, geometry: Geometry, findings: &mut Findings) {
    let local_bytes = findings.data.as_ref().map_or(0, |data| data.bytes - data.remote_bytes);
    let needed = local_bytes / geometry.k() as u64 * geometry.positions() as u64;
    let spaces = node.locked.dirs().iter().filter_map(|dir| dir.files().space(dir.path()).ok());
    let free = spaces.map(|space| space.available_bytes).fold(0, u64::saturating_add);
    if needed > free {
        findings.warnings.push(format!(
            "The data needs about {}, and these drives have {} free. The rest stays only in the backup until you add drives or nodes.",
            bytes(needed),
            bytes(free)
        ));
    }
}

/// Registers the new drives, declares all others lost, and removes the old nodes with their addresses.
fn replace_drives(rows: &impl RowSource, stopped: &StoppedNode) -> Result<Vec<Operation>, RowError> {
    let node = stopped.locked.node();
    let names = Names::read(rows)?;
    let mut operations = Vec::new();
    for (drive, row) in drive_states(rows)?.into_iter().filter(|(_, row)| row.state != DriveState::Removed) {
        if row.state != DriveState::Lost {
            operations.push(Operation::SetDriveState { drive, from: row.state, to: DriveState::Lost });
        }
        operations.push(Operation::MoveDrive(DriveMove { drive, from: row.node, to: node }));
        if !row.is_former() {
            let mut label = format!("{FORMER_DRIVE_PREFIX}{}", names.drive(drive));
            label.truncate(label.floor_char_boundary(PATH_BYTES_MAX));
            operations.push(Operation::SetLocation(operation::Location {
                node,
                name: None,
                address: None,
                drives: vec![(drive, label)],
            }));
        }
    }
    operations.extend(registered_nodes(rows)?.into_iter().map(|(id, _)| Operation::RemoveNode(id)));
    operations.push(Operation::RegisterDrives {
        node,
        drives: stopped.locked.dirs().iter().map(|dir| new_drive(dir)).collect(),
    });
    Ok(operations)
}

/// The backup's settings from the restored rows, with the URL and the credentials that were given to the restore.
fn destination(
    rows: &impl RowSource,
    node: &StoppedNode,
    settings: &ExternalSettings,
    as_of: Option<WallTime>,
) -> anyhow::Result<BackupDestination> {
    let restored = BackupRow::of(rows, BackupTarget::External)?.destination.zip(node.cluster_file.as_ref());
    let (before, cluster_file) =
        restored.ok_or_else(|| anyhow::anyhow!("the backup was disabled at this point: choose another with --to"))?;
    let mut options = before.options();
    options.as_of = as_of;
    options.lock_seconds = options.lock_seconds.filter(|_| Location::is_s3(&settings.url));
    let (location, _) = settings.parse(options)?;
    let given = settings.destination(&location, &settings_key(cluster_file.secret.expose()), &*node.env.entropy);
    Ok(BackupDestination { window_seconds: before.window_seconds, options: Some(options), ..given })
}

/// The master keys that object versions need, and that are missing or wrong. A key from the key file is tested on one version. A
/// key in Vault is assumed to exist if Vault is configured.
fn missing_master_keys(rows: &impl RowSource, keys: &MasterKeys) -> Result<BTreeSet<String>, RowError> {
    let (mut seen, mut missing) = (BTreeSet::new(), BTreeSet::new());
    query::walk_tables(rows, &VERSION_TABLES, None, &[], |table, key, value| {
        let version = StoredVersion::decode(table, key, value)?;
        if let Some(encryption) = version.row.object().and_then(|(attributes, _)| attributes.encryption.as_ref())
            && let Some(master) = MasterKeyId::of(encryption)
            && seen.insert(master.clone())
        {
            let is_missing = match master.version {
                Some(_) => keys.external.is_none(),
                None => keys.named(&master.name).is_none_or(|key| key.unwrap_key(&encryption.wrapped_key).is_none()),
            };
            missing.extend(is_missing.then_some(master.name));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(missing)
}
