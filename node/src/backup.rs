//! Opens the backups, for their jobs, for the gateway and for the admin API. The submodules serve an operator's requests.
//!
//! The row of the external backup holds its key and credentials, encrypted with a key that is derived from the cluster secret.

pub mod external;
pub mod service;
pub mod verify;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::format::shell::quote;
use cairn_backup::store::{
    DriveStore, Location, LocationError, Protection, RedundancyScan, S3Access, StoreContext, StoreError,
};
use cairn_backup::{BackupDaemon, BackupDeps, BackupError, BackupKey, BackupPeers, OpenExternal, Repository};
use cairn_core::lock::Mutex;
use cairn_core::{ClusterId, Entropy, StripeId};
use cairn_iam::secrets;
use cairn_metadata::{Client, MetadataNode};
use cairn_objects::{PackReadError, PackReader};
use cairn_offsite::Copies;
use cairn_placement::StripePlacer;
use cairn_repair::{Health, StatusTracker};
use cairn_state_machine::rows::backup::{BackupDestination, BackupOptions};
use cairn_state_machine::rows::pack::PackFile;
use cairn_state_machine::rows::stripe::StripeRow;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::drives::locked::LockedDrives;
use crate::environment::Environment;

/// All that is needed to open the external backup. Its JSON is what a [`BackupDestination`] holds in encrypted form.
#[derive(Clone, Serialize, Deserialize)]
pub struct ExternalSettings {
    pub url: String,
    /// In hexadecimal.
    pub key: String,
    pub s3: Option<S3Access>,
}

cairn_core::opaque_debug!(ExternalSettings);

impl ExternalSettings {
    pub(crate) fn parse(&self, options: BackupOptions) -> Result<(Location, BackupKey), InvalidSettings> {
        let protection = Protection { lock: options.lock_seconds.map(Duration::from_secs), as_of: options.as_of };
        let location = Location::parse(&self.url, self.s3.clone())?.with_protection(protection)?;
        Ok((location, BackupKey::from_hex(&self.key).ok_or(InvalidSettings::Key)?))
    }

    /// Builds a destination with these settings encrypted. The restore window and the options are left unset.
    pub(crate) fn destination(
        &self,
        location: &Location,
        settings_key: &[u8; 32],
        entropy: &dyn Entropy,
    ) -> BackupDestination {
        let url = location.to_string();
        let plaintext = Zeroizing::new(serde_json::to_vec(self).expect("the settings have a JSON form"));
        let encrypted = secrets::encrypt(settings_key, url.as_bytes(), &plaintext, entropy);
        BackupDestination { url, encrypted_secrets: encrypted.into(), window_seconds: 0, options: None }
    }
}

pub(crate) fn settings_key(cluster_secret: &[u8; 32]) -> Zeroizing<[u8; 32]> {
    blake3::derive_key("cairn 2026 backup settings v1", cluster_secret).into()
}

#[derive(Debug)]
struct Packs {
    access: Arc<BackupAccess>,
    client: Client,
}

impl PackReader for Packs {
    fn read(&self, pack: PackFile, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, PackReadError>> {
        let failed = |error: BackupError| {
            tracing::warn!(%error, "cannot read object data from the external backup");
            if error.is_damage() { PackReadError::Lost } else { PackReadError::Unavailable }
        };
        Box::pin(async move {
            let copies = Copies::open(&self.client, &self.access.opener()).map_err(failed)?;
            copies.ok_or(PackReadError::Lost)?.read(&pack, range).await.map_err(failed)
        })
    }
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
        let scan = self.0.redundancy();
        scan.stripes_lost + scan.backup_stripes_lost > 0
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
    /// Whether this node can become the repair leader, and must therefore reach the external backup. Others only read object data.
    pub may_write: bool,
    /// For reading the backup on the drives.
    pub on_drives: Repository,
    cluster: ClusterId,
    settings_key: Zeroizing<[u8; 32]>,
    entropy: Arc<dyn Entropy>,
    /// Caches the opened external backup, so that its connections and root certificates are reused.
    opened: Mutex<Option<(BackupDestination, Repository)>>,
}

cairn_core::opaque_debug!(BackupAccess, may_write);

impl BackupAccess {
    /// `stripes` is used only for reading, so it may belong to any session.
    pub fn new(env: &Environment, locked: &LockedDrives, stripes: Arc<StripePlacer>, may_write: bool) -> Self {
        Self {
            context: env.backup_context(),
            may_write,
            on_drives: Repository::new(Arc::new(DriveStore(stripes)), locked.cluster(), None),
            cluster: locked.cluster(),
            settings_key: settings_key(locked.secret().expose()),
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
            open_external: self.opener(),
        };
        let scan: Arc<dyn RedundancyScan> = Arc::new(RepairScan(repair_status));
        BackupDaemon::start_with_scan(&deps, env.backup, Some(&scan))
    }

    pub fn opener(self: &Arc<Self>) -> OpenExternal {
        let access = self.clone();
        Arc::new(move |destination| access.external(destination))
    }

    pub fn pack_reader(self: &Arc<Self>, client: Client) -> Box<dyn PackReader> {
        Box::new(Packs { access: self.clone(), client })
    }

    /// Builds the repository for these settings, without any I/O at the location.
    pub fn open(
        &self,
        settings: &ExternalSettings,
        options: BackupOptions,
    ) -> Result<(Location, Repository), InvalidSettings> {
        let (location, key) = settings.parse(options)?;
        let repository = Repository::new(location.open(&self.context)?, self.cluster, Some(key));
        Ok((location, repository))
    }

    pub fn destination(&self, location: &Location, settings: &ExternalSettings) -> BackupDestination {
        settings.destination(location, &self.settings_key, &*self.entropy)
    }

    /// Decrypts the destination's settings. `None` if they were encrypted with another cluster secret.
    pub(crate) fn settings(&self, destination: &BackupDestination) -> Option<ExternalSettings> {
        let plaintext =
            secrets::decrypt(&self.settings_key, destination.url.as_bytes(), &destination.encrypted_secrets);
        serde_json::from_slice(&plaintext.ok()?).ok()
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
                match destination.url.rsplit_once(" at ").filter(|_| Location::is_s3(&destination.url)) {
                    Some((url, endpoint)) => format!("{} --s3-endpoint {}", quote(url), quote(endpoint)),
                    None => quote(&destination.url),
                }
            ))
        };
        let settings = self.settings(destination);
        let settings = settings.ok_or_else(|| unusable(&"its key cannot be decrypted with this cluster secret"))?;
        let (_, repository) = self.open(&settings, destination.options()).map_err(|error| unusable(&error))?;
        Ok(opened.insert((destination.clone(), repository)).1.clone())
    }
}
