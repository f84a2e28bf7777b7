//! Opens the backups of the metadata, for the backup daemon and for the admin API.
//!
//! The row of the external backup holds its key and credentials, encrypted with a key that is derived from the cluster secret.

use std::sync::Arc;

use cairn_admin_api::format::shell::quote;
use cairn_backup::store::{DriveStore, Location, LocationError, RedundancyScan, S3Access, StoreContext, StoreError};
use cairn_backup::{BackupDaemon, BackupDeps, BackupError, BackupKey, BackupPeers, Repository};
use cairn_core::lock::Mutex;
use cairn_core::{ClusterId, Entropy, StripeId};
use cairn_iam::secrets;
use cairn_metadata::MetadataNode;
use cairn_placement::StripePlacer;
use cairn_repair::{Health, StatusTracker};
use cairn_state_machine::rows::backup::BackupDestination;
use cairn_state_machine::rows::stripe::StripeRow;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::drives::locked::LockedDrives;
use crate::environment::Environment;

/// All that is needed to open the external backup. Its JSON is what a [`BackupDestination`] holds in encrypted form.
#[derive(Serialize, Deserialize)]
pub struct ExternalSettings {
    pub url: String,
    /// In hexadecimal.
    pub key: String,
    pub s3: Option<S3Access>,
}

#[derive(Debug, thiserror::Error)]
pub enum InvalidSettings {
    #[error(transparent)]
    Location(#[from] LocationError),
    #[error("a backup key has 64 hexadecimal digits")]
    Key,
}

struct RepairScan(StatusTracker);

impl RedundancyScan for RepairScan {
    fn has_lost_stripes(&self) -> bool {
        self.0.redundancy().stripes_lost > 0
    }

    fn is_lost(&self, stripe: StripeId, row: &StripeRow) -> bool {
        self.0.unavailable().health(stripe, row) == Health::Lost
    }

    fn request(&self) {
        self.0.request_scan();
    }
}

pub struct BackupAccess {
    pub context: StoreContext,
    /// Whether this node can become the repair leader, and must therefore reach the external backup.
    pub may_write: bool,
    /// For reading the backup on the drives.
    pub on_drives: Repository,
    cluster: ClusterId,
    settings_key: Zeroizing<[u8; 32]>,
    entropy: Arc<dyn Entropy>,
    /// Keeps the connections and the root certificates from one round to the next.
    opened: Mutex<Option<(BackupDestination, Repository)>>,
}

cairn_core::opaque_debug!(BackupAccess, may_write);

impl BackupAccess {
    /// `stripes` may have any session.
    pub fn new(env: &Environment, locked: &LockedDrives, stripes: Arc<StripePlacer>, may_write: bool) -> Self {
        Self {
            context: env.backup_context(),
            may_write,
            on_drives: Repository::new(Arc::new(DriveStore(stripes)), locked.cluster(), None),
            cluster: locked.cluster(),
            settings_key: blake3::derive_key("cairn 2026 backup settings v1", locked.secret().expose()).into(),
            entropy: env.entropy.clone(),
            opened: Mutex::default(),
        }
    }

    /// `stripes` must have the session of the repair daemon.
    pub fn start_daemon(
        self: Arc<Self>,
        env: &Environment,
        locked: &LockedDrives,
        node: MetadataNode,
        stripes: Arc<StripePlacer>,
        repair_status: StatusTracker,
        peers: Option<Arc<dyn BackupPeers>>,
    ) -> BackupDaemon {
        let deps = BackupDeps {
            jobs: env.jobs.clone(),
            node,
            peers,
            stripes,
            entropy: self.entropy.clone(),
            cluster: self.cluster,
            cluster_secret: *locked.secret().expose(),
            open_external: Arc::new(move |destination| self.external(destination)),
        };
        let scan: Arc<dyn RedundancyScan> = Arc::new(RepairScan(repair_status));
        BackupDaemon::start_with_scan(&deps, env.backup, Some(&scan))
    }

    /// Does not access the location.
    pub fn open(&self, settings: &ExternalSettings) -> Result<(Location, Repository), InvalidSettings> {
        let location = Location::parse(&settings.url, settings.s3.clone())?;
        let key = BackupKey::from_hex(&settings.key).ok_or(InvalidSettings::Key)?;
        let repository = Repository::new(location.open(&self.context)?, self.cluster, Some(key));
        Ok((location, repository))
    }

    pub fn destination(
        &self,
        location: &Location,
        settings: &ExternalSettings,
        window_seconds: u64,
    ) -> BackupDestination {
        let url = location.to_string();
        let plaintext = Zeroizing::new(serde_json::to_vec(settings).expect("the settings consist of strings"));
        let encrypted = secrets::encrypt(&self.settings_key, url.as_bytes(), &plaintext, &*self.entropy);
        BackupDestination { url, encrypted_secrets: encrypted.into(), window_seconds }
    }

    pub fn external(&self, destination: &BackupDestination) -> Result<Repository, BackupError> {
        let mut opened = self.opened.lock();
        if let Some((_, repository)) = opened.as_ref().filter(|(known, _)| known == destination) {
            return Ok(repository.clone());
        }
        let unusable = |cause: &dyn std::fmt::Display| {
            StoreError::Unavailable(format!(
                "{}: {cause}; run `cairn backup enable {} --key-file FILE` again (FILE is your backup key)",
                destination.url,
                quote(&destination.url)
            ))
        };
        let plaintext =
            secrets::decrypt(&self.settings_key, destination.url.as_bytes(), &destination.encrypted_secrets);
        let settings = plaintext.ok().and_then(|plaintext| serde_json::from_slice(&plaintext).ok());
        let settings = settings.ok_or_else(|| unusable(&"its key cannot be decrypted with this cluster secret"))?;
        let (_, repository) = self.open(&settings).map_err(|error| unusable(&error))?;
        Ok(opened.insert((destination.clone(), repository)).1.clone())
    }
}
