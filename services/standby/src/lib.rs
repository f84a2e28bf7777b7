//! A standby site pulls the differences between two indexes of the primary, bucket by bucket (docs/design/standby.md).
//!
//! ```text
//! standby   job -> follower -> settings, round -> plan -> transfer -> Receive operations
//!                      |                  |                  |
//!                    link ==== protocol: poll, keys, manifests, extents
//!                      |
//! primary            serve -> settings, parts, versions
//! ```
//! `pairing` and `control` have the commands of an operator. The state machine decides about roles, locks and snapshots.

mod control;
mod error;
mod follower;
mod job;
mod link;
mod pairing;
mod parts;
mod plan;
pub mod protocol;
mod round;
mod serve;
mod settings;
mod transfer;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use cairn_core::lock::Mutex;
use cairn_core::units::EXTENT_BYTES_MAX;
use cairn_core::{Clock, Entropy};
use cairn_events::Targets;
use cairn_http_client::HttpClient;
use cairn_jobs::{Runner, catalog};
use cairn_metadata::{Client, View};
use cairn_objects::ObjectStore;
use cairn_s3_client::S3Transport;
use cairn_state_machine::batch::RELEASE_0_4_VERSION;
use cairn_state_machine::operation::StandbyChange;
use cairn_state_machine::rows::manifest::ManifestId;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::role::RoleState;
use cairn_state_machine::rows::standby::{PeerAddress, Site};
use cairn_state_machine::{Operation, Outcome};
use tokio::sync::Semaphore;
use zeroize::Zeroizing;

pub use self::control::FollowPlan;
pub use self::error::{Result, StandbyError};
pub use self::pairing::{INVITATION_LIFETIME, Invitation};
use self::protocol::{Catalog, PartHash};

/// The most memory that one transfer of extents needs, for the response and for the stripe made from it.
const TRANSFER_BYTES: u64 = 3 * EXTENT_BYTES_MAX;
const TRANSFERS_MAX: usize = 8;

pub struct Deps {
    /// A metadata client that uses the gateway's session.
    pub client: Client,
    pub cluster_secret: Zeroizing<[u8; 32]>,
    pub targets: Arc<Targets>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    /// A replacement for the HTTP client. With `None`, requests go over the network.
    pub transport: Option<Arc<dyn S3Transport>>,
    /// The memory for transfers. It is the budget for client uploads, which is unused at a standby.
    pub transfer_bytes: u64,
    /// Whether the last health verdict said that this site may be unable to read some of its data.
    pub is_unreadable: Arc<AtomicBool>,
}

cairn_core::opaque_debug!(Deps);

/// One node's part in a pair of sites, in any role.
pub struct Standby {
    pub deps: Deps,
    objects: OnceLock<Arc<ObjectStore>>,
    connections: Mutex<Option<(PeerAddress, HttpClient)>>,
    /// This site's state when it last learned that the other site has replaced it as the primary.
    superseded: Mutex<Option<RoleState>>,
    /// The parts of the primary's catalog. They outlive a change from standby to candidate, which must not take long.
    parts: Mutex<BTreeMap<PartHash, Catalog>>,
    /// Held by the round that has a key with more versions than one response holds.
    long_key: tokio::sync::Mutex<()>,
    transfers: Semaphore,
    /// The manifests that this node has begun to copy and not finished. They are abandoned when no round needs them.
    manifests: Mutex<BTreeSet<ManifestId>>,
}

cairn_core::opaque_debug!(Standby);

impl Standby {
    pub fn new(deps: Deps) -> Arc<Self> {
        Arc::new(Self {
            transfers: Semaphore::new(((deps.transfer_bytes / TRANSFER_BYTES) as usize).clamp(1, TRANSFERS_MAX)),
            deps,
            objects: OnceLock::new(),
            connections: Mutex::default(),
            superseded: Mutex::default(),
            parts: Mutex::default(),
            long_key: tokio::sync::Mutex::default(),
            manifests: Mutex::default(),
        })
    }

    /// Call it before the gateway serves requests. There is no runner if the metadata is read-only.
    pub async fn start(self: &Arc<Self>, runner: Option<&Runner>, objects: Arc<ObjectStore>) {
        self.objects.get_or_init(|| objects);
        if let Some(runner) = runner {
            self.confirm_role().await;
            runner.spawn(catalog::STANDBY, self, job::StandbyJob::new);
        }
    }

    fn objects(&self) -> &ObjectStore {
        self.objects.get().expect("the standby is started before the gateway serves")
    }

    async fn view(&self) -> Result<View> {
        Ok(self.deps.client.read().await?.for_background_job())
    }

    fn has_version_13(&self) -> bool {
        self.deps.client.machine_version() >= RELEASE_0_4_VERSION
    }

    /// Proposes operations in as few entries as possible.
    async fn propose(&self, operations: impl IntoIterator<Item = Operation>) -> Result<Vec<Outcome>> {
        let mut outcomes = Vec::new();
        for batch in transfer::batches(operations, transfer::share_of_proposal) {
            outcomes.extend(self.deps.client.propose(batch).await?);
        }
        Ok(outcomes)
    }

    /// Like [`Self::propose`]. The first rejection is an error, but does not stop the other operations.
    async fn commit(&self, operations: impl IntoIterator<Item = Operation>) -> Result<()> {
        error::check(self.propose(operations).await?)
    }

    async fn change(&self, changes: impl IntoIterator<Item = StandbyChange>) -> Result<()> {
        self.commit(Vec::from_iter(changes.into_iter().map(|change| Operation::Standby(Box::new(change))))).await
    }
}

/// Treats a restore drill as unpaired, so that it never acts as the site that it was restored from.
fn paired_site(view: &View) -> Result<Site> {
    let site = if RecoveryRow::is_drill(view)? { None } else { Site::read(view)? };
    site.ok_or_else(|| error::refused("this site is not paired; see `cairn standby --help`"))
}
