//! Starts the only node of `cairn dev` or of a standalone server.

mod log;

use std::path::Path;
use std::sync::Arc;

use cairn_gateway::GatewayConfig;
use cairn_repair::RepairConfig;
use cairn_state_machine::rows::session::SessionKind;
use futures::future::BoxFuture;

use self::log::UsableLog;
use crate::config::cluster_file::ClusterFile;
use crate::config::credentials::Credentials;
use crate::drives::dev_layout::Plan;
use crate::drives::local::LocalDrives;
use crate::drives::locked::LockedDrives;
use crate::drives::topology;
use crate::environment::Environment;
use crate::start::decision::drives::{self, NoPlan};
use crate::start::evidence::{Dirs, Evidence, PreviousRun, Registry, StartPolicy};
use crate::start::failure::StartFailure;
use crate::start::root_key::{self, RootKeySources};
use crate::start::{CoreComponents, DriveAddition, NodeRuntime, halted, log_drives};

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
        Box::pin(async move {
            let locked = LockedDrives::open_dev(&env, dir, plan, cluster)?;
            let policy = StartPolicy::for_dev(plan.bootstrapped, PreviousRun::default());
            Ok(Self::start_standalone(env, locked, policy, root_key, repair, gateway).await?)
        })
    }

    /// Starts a standalone server on locked directories.
    pub async fn start_standalone(
        env: Environment,
        locked: LockedDrives,
        policy: StartPolicy,
        root_key: RootKeySources,
        repair: RepairConfig,
        gateway: GatewayConfig,
    ) -> Result<Self, StartFailure> {
        let mut locked = locked.with_witness(&env, None);
        // Drop drives with repeated write failures only if auto-heal is on. Without it they are never declared lost, and on a
        // two-drive mirror all writes would wait for them.
        locked.load_faults(&env, repair.auto_heal);
        let mut evidence = Box::new(Evidence {
            may_fail_over: policy.bootstrapped && locked.witness().is_some(),
            auto_heal: repair.auto_heal,
            dirs: Dirs::of(&locked),
            policy,
            ..Evidence::default()
        });
        let usable = log::open(&env, &mut locked, &mut evidence).await?;
        let store = usable.store.clone();
        let starting = Self::start_on_store(env, &locked, usable, &mut evidence, root_key, repair, gateway);
        halted::unless_halted(store, Box::pin(starting)).await
    }

    async fn start_on_store(
        env: Environment,
        locked: &LockedDrives,
        UsableLog { store, log, is_waiting }: UsableLog,
        evidence: &mut Evidence,
        root_key: RootKeySources,
        repair: RepairConfig,
        gateway: GatewayConfig,
    ) -> Result<Self, StartFailure> {
        // If there is no saved key, generate one, because no other node could. A new cluster does not inherit the key of an earlier one.
        let saved = root_key
            .saved
            .clone()
            .filter(|_| evidence.policy.bootstrapped)
            .unwrap_or_else(|| Credentials::generate(&*env.entropy));
        let root_key = RootKeySources { saved: Some(saved), ..root_key };
        let founder = root_key::Founder { zone: String::new(), stores_chunks: true };
        let root_key = root_key::resolve(&env, &store, locked, root_key, founder).await?;
        let client = store.node.client(SessionKind::Gateway).await.map_err(anyhow::Error::from)?;
        let registry = Registry::read(&client).await?;
        let plan = loop {
            match drives::plan(evidence, &log, &registry, is_waiting) {
                Ok(plan) => break plan,
                Err(NoPlan::CountStripes(failed)) => _ = evidence.count_stripes(&client, failed).await?,
                Err(NoPlan::Refuse(refusal)) => return Err(StartFailure::Refused(refusal)),
            }
        };
        let mut notices = topology::reconcile_standalone(&client, locked, &registry.drives, &plan).await?;
        topology::record_location(&env, &client, locked, None).await;
        locked.mark_formed()?;
        let log_drives = log_drives(&env, locked, &store, &client, None);
        match store.node.read_only() {
            Some(read_only) => notices.push(format!("serving reads only: {read_only}")),
            None => notices.extend(log_drives.reconcile().await.err().map(|error| error.to_string())),
        }
        let opened = LocalDrives::open(&env, locked, &plan.absent, plan.failing_max).await;
        let local_drives = Arc::new(opened.map_err(anyhow::Error::from)?);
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
            root_key,
            notices,
        };
        Ok(Self::start_services(&env, locked, components, Some(repair), gateway).await?)
    }

    /// Completes when a restart may make a read-only server writable, and returns the reason.
    pub(crate) async fn may_become_writable(&self) -> &'static str {
        let Some(mode) = self.local_drives.read_only() else { return std::future::pending().await };
        tokio::select! {
            biased;
            () = mode.given_up.cancelled() => "a failed drive is being replaced",
            () = self.local_drives.became_writable() => "a disk accepts writes again",
        }
    }

    /// Notes what the next start of this process needs to know.
    pub(crate) fn update_previous_run(&self, previous: &mut PreviousRun) {
        if self.store.node.read_only().is_none() {
            previous.epoch = Some(self.store.log.stats().epoch.id);
        }
        let given_up = self.local_drives.read_only().filter(|mode| mode.given_up.is_cancelled());
        previous.given_up = given_up.map(|mode| mode.missing.clone()).unwrap_or_default();
    }
}
