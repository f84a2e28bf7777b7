//! Starts the only node of `cairn dev` or of a standalone server.

use std::path::Path;
use std::sync::Arc;

use cairn_core::Geometry;
use cairn_gateway::GatewayConfig;
use cairn_repair::RepairConfig;
use cairn_state_machine::rows::session::SessionKind;
use futures::future::BoxFuture;

use crate::config::cluster_file::ClusterFile;
use crate::config::credentials::Credentials;
use crate::drives::dev_layout::Plan;
use crate::drives::local::LocalDrives;
use crate::drives::locked::LockedDrives;
use crate::drives::topology::{self, PreviousRun, StartPolicy};
use crate::environment::Environment;
use crate::metadata_store::MetadataStore;
use crate::start::root_key::{self, RootKeySources};
use crate::start::{CoreComponents, DriveAddition, NodeRuntime, failover, halted, log_drives};

impl NodeRuntime {
    /// Starts the single process of `cairn dev` according to `plan`. Missing drives are declared lost.
    pub fn start_dev<'a>(
        env: Environment,
        dir: &'a Path,
        plan: &'a Plan,
        cluster: &'a ClusterFile,
        root_key: RootKeySources,
        repair: RepairConfig,
        gateway: GatewayConfig,
    ) -> BoxFuture<'a, anyhow::Result<Self>> {
        Box::pin(Self::open_and_start(env, dir, plan, cluster, root_key, repair, gateway))
    }

    async fn open_and_start(
        env: Environment,
        dir: &Path,
        plan: &Plan,
        cluster: &ClusterFile,
        root_key: RootKeySources,
        repair: RepairConfig,
        gateway: GatewayConfig,
    ) -> anyhow::Result<Self> {
        let locked = LockedDrives::open_dev(&env, dir, plan, cluster)?;
        let policy = StartPolicy::for_dev(plan.bootstrapped, PreviousRun::default());
        Self::start_standalone(env, locked, policy, root_key, repair, gateway).await
    }

    /// Starts a standalone server on locked directories.
    pub async fn start_standalone(
        env: Environment,
        locked: LockedDrives,
        policy: StartPolicy,
        root_key: RootKeySources,
        repair: RepairConfig,
        gateway: GatewayConfig,
    ) -> anyhow::Result<Self> {
        let mut locked = locked.with_witness(&env, None);
        let store = Box::pin(failover::start_store(&env, &mut locked, &policy, repair.auto_heal)).await?;
        let starting = Self::start_on_store(env, &locked, store.clone(), policy, root_key, repair, gateway);
        halted::unless_halted(store, Box::pin(starting)).await
    }

    async fn start_on_store(
        env: Environment,
        locked: &LockedDrives,
        store: MetadataStore,
        policy: StartPolicy,
        root_key: RootKeySources,
        repair: RepairConfig,
        gateway: GatewayConfig,
    ) -> anyhow::Result<Self> {
        // No other node could set a root key. A new cluster does not inherit the key of an earlier one.
        let saved = root_key
            .saved
            .clone()
            .filter(|_| policy.bootstrapped)
            .unwrap_or_else(|| Credentials::generate(&*env.entropy));
        let root_key = RootKeySources { saved: Some(saved), ..root_key };
        let credentials = root_key::resolve(&env, &store, locked, root_key, String::new()).await?;
        let client = store.node.client(SessionKind::Gateway).await?;
        let dispensable = failover::dispensable_drives(&store, &client, locked).await?;
        let changes = topology::reconcile_standalone(&client, locked, &policy, &dispensable).await?;
        topology::record_location(&env, &client, locked, None).await;
        locked.mark_formed()?;
        let log_drives = log_drives(&env, locked, &store, &client, None);
        let mut notices = changes.notices;
        match store.node.read_only() {
            Some(read_only) => notices.push(format!("serving reads only: {read_only}")),
            None => notices.extend(log_drives.reconcile().await.err().map(|error| error.to_string())),
        }
        // The drives record only how many the server began with.
        let total =
            usize::from(locked.total()).max(locked.dirs().len() + locked.unusable().len() + changes.absent.len());
        let tolerated = if policy.directives.accept_loss { total } else { Geometry::standard_for(total).tolerance() };
        let tolerated = tolerated.max(changes.tolerated) + changes.unneeded;
        let local_drives = Arc::new(LocalDrives::open(&env, locked, &changes.absent, tolerated).await?);
        let drives = local_drives.stores();
        let drive_addition = DriveAddition::Standalone;
        let components = CoreComponents {
            store,
            local_drives,
            log_drives,
            drives,
            peers: None,
            drive_addition,
            cluster_view: None,
            client,
            credentials,
            notices,
        };
        Self::start_services(&env, locked, components, Some(repair), gateway).await
    }
}
