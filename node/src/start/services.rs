//! Starts the services on top of the metadata and the drives: repair, the admin API, the gateway, backups and events.

use std::sync::Arc;

use cairn_admin_api::format::problem::undecryptable_keys;
use cairn_core::share::FairSemaphore;
use cairn_erasure::StripeReader;
use cairn_events::Targets;
use cairn_gateway::{Gateway, GatewayConfig, GatewayDeps};
use cairn_iam::SecretCipher;
use cairn_identity::Directory;
use cairn_metadata::Client;
use cairn_migration::{Files, ReadThrough};
use cairn_placement::{StripePlacer, Topology};
use cairn_repair::daemon::RepairDeps;
use cairn_repair::margins::MarginTracker;
use cairn_repair::scan::damage::DamageSet;
use cairn_repair::{
    DamageReporter, FaultQueue, MoveWorker, RateLimiter, RepairConfig, RepairPeers, ReportingDeps, StatusTracker,
};
use cairn_state_machine::rows::session::SessionKind;

use crate::admin::{Admin, AdminDeps};
use crate::alerts::Monitor;
use crate::backup::BackupAccess;
use crate::drives::locked::LockedDrives;
use crate::drives::replacement::DriveAdder;
use crate::drives::topology;
use crate::environment::Environment;
use crate::file_limit;
use crate::jobs;
use crate::memory_monitor::MemoryMonitor;
use crate::peers::certificates::Certificates;
use crate::peers::move_chunks::MoveService;
use crate::peers::rate_demand;
use crate::peers::recovery::BackupExports;
use crate::peers::repair::RepairService;
use crate::start::{CoreComponents, DriveAddition, LogDriveTask, NodeRuntime};
use crate::status::StatusService;

impl NodeRuntime {
    /// `repair` is `None` on a node without that role.
    pub(super) async fn start_services(
        env: &Environment,
        locked: &LockedDrives,
        mut core: CoreComponents,
        repair: Option<RepairConfig>,
        gateway: GatewayConfig,
    ) -> anyhow::Result<Self> {
        let mut notices = std::mem::take(&mut core.notices);
        // Background work cannot run while the metadata is read-only.
        let writable = core.store.node.read_only().is_none();
        // First run the steps that fail if the log fails. No background task holds the drives open yet, so the start can still be
        // undone.
        let (repair_client, standard_geometry) = match core.prepare_services(writable && repair.is_some()).await {
            Ok(prepared) => prepared,
            Err(error) => {
                // On a standalone server, the caller stops the store.
                let store = core.peers.is_some().then_some(core.store);
                return Err(super::undo_start(error, store, core.peers, &core.local_drives).await);
            }
        };
        let shared = Shared::new(env, locked, core);
        let core = &shared.core;

        core.local_drives.start_scrubs(env, core.client.idle().clone());
        let liveness = core.peers.as_ref().map(|peers| peers.liveness(shared.repair_status.clone()));
        let damage_reporter = writable.then(|| shared.start_damage_reporter(repair.as_ref()));
        let backups = Arc::new(BackupAccess::new(env, locked, shared.placer(&core.client), repair.is_some()));
        let backup_placer = repair_client.as_ref().map(|client| shared.placer(client));
        let repair = repair.zip(repair_client).map(|(config, client)| {
            jobs::start_repair(RepairDeps { liveness, ..shared.repair_deps(client) }, config, env, backups.opener())
        });

        notices.extend(shared.notices()?);
        let admin = shared.admin(&gateway, backups.clone());
        shared.serve_peers(&gateway, &admin);
        let region = gateway.region.clone();
        let gateway = shared.gateway(gateway, &admin)?;
        admin.tracer().running.get_or_init(|| gateway.running_requests());
        gateway.objects().set_pack_reader(backups.pack_reader(core.client.clone()));

        let log_drive_task = writable.then(|| LogDriveTask::start(core.log_drives.clone(), core.local_drives.clone()));
        let backup = backup_placer.map(|placer| {
            let peers = core.cluster_view.as_ref().map(|view| Arc::new(BackupExports(view.pool.clone())) as _);
            backups.start_daemon(env, locked, core.store.node.clone(), placer, shared.repair_status.clone(), peers)
        });
        let events = shared.events_deps(&gateway, region);
        gateway.set_migration_source(Arc::new(ReadThrough::new(events.clone(), Files::new(env.imports.clone()))));
        let events = writable.then(|| jobs::start_transfers(env, &events, admin.status().clone()));

        admin.standby.start(events.as_ref(), gateway.objects().clone()).await;
        let Shared { core, directory, .. } = shared;
        Ok(Self {
            store: core.store,
            local_drives: core.local_drives,
            log_drive_task,
            peers: core.peers,
            damage_reporter,
            repair,
            backup,
            events,
            alerts: admin.monitor.start(),
            client: core.client,
            gateway,
            admin,
            directory,
            credentials: core.root_key.credentials,
            notices,
            standard_geometry,
            registration: None,
        })
    }
}

impl CoreComponents {
    /// Returns a client with a session for repair, if that is wanted, and the geometry of STANDARD.
    async fn prepare_services(&self, has_repair: bool) -> anyhow::Result<(Option<Client>, cairn_core::Geometry)> {
        let client = if has_repair { Some(self.store.node.client(SessionKind::Repair).await?) } else { None };
        Ok((client, topology::standard_geometry(&self.client).await?))
    }
}

/// What more than one service uses.
struct Shared<'a> {
    env: &'a Environment,
    locked: &'a LockedDrives,
    core: CoreComponents,
    faults: Arc<FaultQueue>,
    damage: Arc<DamageSet>,
    repair_status: StatusTracker,
    repair_limiter: Arc<RateLimiter>,
    repair_peers: Option<Arc<dyn RepairPeers>>,
    worker: Arc<MoveWorker>,
    secret_cipher: SecretCipher,
    directory: Arc<Directory>,
    memory: Arc<MemoryMonitor>,
    targets: Arc<Targets>,
}

impl<'a> Shared<'a> {
    fn new(env: &'a Environment, locked: &'a LockedDrives, core: CoreComponents) -> Self {
        let secret = locked.secret().expose();
        let directory = Directory::new(
            core.client.clone(),
            secret,
            env.clock.clone(),
            env.entropy.clone(),
            cairn_objects::transfer::charge,
        );
        let targets = Targets::new(secret, env.clock.clone(), env.entropy.clone())
            .with_webhook_sink(env.webhooks.clone())
            .with_s3_transport(env.s3_transport.clone());
        Self {
            env,
            locked,
            faults: Arc::default(),
            damage: env.faults.damage.clone(),
            repair_status: StatusTracker::default(),
            repair_limiter: RateLimiter::new(env.clock.clone()),
            repair_peers: core.cluster_view.clone().map(|view| Arc::new(view) as Arc<dyn RepairPeers>),
            worker: MoveWorker::new(core.drives.clone(), env.coding_pool(), env.clock.clone(), env.memory.repair),
            secret_cipher: SecretCipher::new(secret),
            directory: Arc::new(directory.with_observer(cairn_gateway::note_identity_action)),
            memory: Arc::new(MemoryMonitor::new(env, core.local_drives.clone(), Some(core.store.node.clone()))),
            targets: Arc::new(targets),
            core,
        }
    }

    fn notices(&self) -> anyhow::Result<Vec<String>> {
        let mut notices = self.core.local_drives.notices().to_vec();
        let undecryptable = self.secret_cipher.count_undecryptable(&self.core.client.read_stale())?;
        notices.extend(undecryptable_keys(undecryptable).map(|problem| problem.to_string()));
        let warnings = self.memory.warning().into_iter().chain(self.core.root_key.warning.clone());
        notices.extend(warnings.map(|warning| format!("this node {warning}")));
        notices.extend(self.core.root_key.notices.iter().cloned());
        notices.extend(self.env.imports.keys_problem().map(|problem| problem.to_string()));
        Ok(notices)
    }

    fn start_damage_reporter(&self, repair: Option<&RepairConfig>) -> DamageReporter {
        let deps = ReportingDeps {
            client: self.core.client.clone(),
            drives: self.core.drives.clone(),
            faults: self.faults.clone(),
            damage: self.damage.clone(),
            jobs: self.repair_status.jobs().clone(),
            clock: self.env.clock.clone(),
            peers: self.repair_peers.clone(),
        };
        let retry_delay = repair.map_or_else(|| RepairConfig::default().retry_delay, |config| config.retry_delay);
        DamageReporter::start(deps, retry_delay)
    }

    fn placer(&self, client: &Client) -> Arc<StripePlacer> {
        let pool = self.env.coding_pool();
        let reader = StripeReader::new(self.core.drives.clone(), pool.clone(), self.faults.clone()).uncached();
        Arc::new(StripePlacer::new(client.clone(), self.core.drives.clone(), pool, reader, self.env.clock.clone()))
    }

    fn repair_deps(&self, client: Client) -> RepairDeps {
        RepairDeps {
            jobs: self.env.jobs.clone(),
            client,
            drives: self.core.drives.clone(),
            pool: self.env.coding_pool(),
            worker: self.worker.clone(),
            faults: self.faults.clone(),
            damage: self.damage.clone(),
            status: self.repair_status.clone(),
            limiter: self.repair_limiter.clone(),
            clock: self.env.clock.clone(),
            liveness: None,
            peers: self.repair_peers.clone(),
        }
    }

    fn drive_adder(&self) -> Option<Arc<DriveAdder>> {
        let core = &self.core;
        let member_record = match &core.drive_addition {
            DriveAddition::Disabled => return None,
            DriveAddition::Standalone => None,
            DriveAddition::Member(record) => Some(*record),
        };
        Some(Arc::new(DriveAdder::new(
            self.env,
            self.locked,
            Arc::new(core.client.clone()),
            (core.local_drives.clone(), core.drives.clone()),
            member_record,
            Some(core.log_drives.clone()),
        )))
    }

    fn certificates(&self, gateway: &GatewayConfig) -> Certificates {
        Certificates { s3: gateway.tls.clone(), nodes: self.core.cluster_view.as_ref().map(|view| view.pool.clone()) }
    }

    fn admin(&self, gateway: &GatewayConfig, backups: Arc<BackupAccess>) -> Arc<Admin> {
        let Self { env, core, .. } = self;
        let status = StatusService {
            node: core.store.node.clone(),
            local_drives: core.local_drives.clone(),
            clock: env.clock.clone(),
            certificates: self.certificates(gateway),
            jobs: env.jobs.clone(),
            imports: env.imports.clone(),
            memory: self.memory.clone(),
            root_key_warning: core.root_key.warning.clone(),
            cluster_view: core.cluster_view.clone(),
            client: core.client.clone(),
            drives: core.drives.clone(),
            topology: Topology::new(core.client.clone(), core.drives.clone()),
            secret_cipher: self.secret_cipher.clone(),
            repair_status: self.repair_status.clone(),
            repair_limiter: self.repair_limiter.clone(),
            faults: self.faults.clone(),
            damage: self.damage.clone(),
            earlier: Default::default(),
            backup_interval: env.backup.interval,
            delays: Default::default(),
            growth: Default::default(),
            inspector: Default::default(),
            alerts: Default::default(),
            margins: MarginTracker::start(core.client.clone()),
        };
        let status = Arc::new(status);
        let monitor =
            Monitor::new(env, self.locked.cluster(), self.locked.node(), status.clone(), self.targets.clone());
        Arc::new(Admin::new(AdminDeps {
            monitor: Arc::new(monitor),
            standby: cairn_standby::Standby::new(cairn_standby::Deps {
                client: core.client.clone(),
                cluster_secret: (*self.locked.secret().expose()).into(),
                targets: self.targets.clone(),
                clock: env.clock.clone(),
                entropy: env.entropy.clone(),
                transport: env.s3_transport.clone(),
                transfer_bytes: env.memory.transfers,
                is_unreadable: status.earlier.has_unreadable_data.clone(),
            }),
            status,
            targets: self.targets.clone(),
            backups,
            entropy: env.entropy.clone(),
            master_keys: gateway.master_keys.clone(),
            console: gateway.console.clone(),
            hosts: gateway.hosts(),
            drive_adder: self.drive_adder(),
            directory: self.directory.clone(),
        }))
    }

    /// Installs the handlers for the requests of other nodes, and reports this node as ready.
    fn serve_peers(&self, gateway: &GatewayConfig, admin: &Arc<Admin>) {
        let core = &self.core;
        let Some(peers) = &core.peers else { return };
        peers.control.admin.set(admin.clone());
        peers.control.repair.set(Arc::new(RepairService {
            repair_status: self.repair_status.clone(),
            repair_limiter: self.repair_limiter.clone(),
            damage: self.damage.clone(),
            client: core.client.clone(),
        }));
        peers.control.moves.set(Arc::new(MoveService { worker: self.worker.clone(), sources: None }));
        peers.node_info.set_local_state(
            self.certificates(gateway),
            Some(core.drives.clone()),
            core.local_drives.clone(),
        );
        peers.node_info.set_jobs(self.env.jobs.clone());
        peers.node_info.set_memory(self.memory.clone());
        peers.node_info.set_root_key_warning(core.root_key.warning.clone());
        peers.node_info.set_inspector(admin.status().inspector.clone());
        peers.node_info.set_ready(true);
    }

    fn gateway(&self, mut config: GatewayConfig, admin: &Arc<Admin>) -> anyhow::Result<Gateway> {
        let Self { env, locked, core, .. } = self;
        let deps = GatewayDeps {
            cluster: locked.cluster(),
            node: locked.node(),
            secret: *locked.secret().expose(),
            client: core.client.clone(),
            drives: core.drives.clone(),
            pool: env.coding_pool(),
            faults: self.faults.clone(),
            admin: admin.clone(),
            directory: self.directory.clone(),
            clock: env.clock.clone(),
            entropy: env.entropy.clone(),
        };
        config.observers.push(admin.tracer().buffer.clone());
        config.memory_bytes_max = env.memory.transfers;
        config.extra_upload_bytes = env.memory.bytes_lent_to_uploads(&self.memory.stored());
        config.document_bytes_max = env.memory.documents;
        config.large_connections_max = env.memory.large_connections_max();
        let affordable = config.connections_max.min(env.memory.connections_max());
        config.connections_max = file_limit::connections_max(affordable, config.console.is_some());
        let gateway = Gateway::new(config, deps)?;
        if let Some(peers) = &core.peers {
            rate_demand::start(peers, gateway.rate_limiter());
        }
        gateway.metrics().set_traffic_counter(admin.history().counters.clone());
        self.repair_limiter.watch_clients(gateway.metrics().client_activity().clone());
        Ok(gateway)
    }

    fn events_deps(&self, gateway: &Gateway, region: Option<String>) -> cairn_events::Deps {
        let affordable = self.env.memory.transfers / 2 / cairn_events::window::PERMIT_BYTES;
        let places = file_limit::target_connections_max(affordable as usize);
        cairn_events::Deps {
            roles: self.core.cluster_view.clone().map(|view| Arc::new(view) as _),
            window_pool: FairSemaphore::new(places).with_reserve(),
            client: self.core.client.clone(),
            objects: gateway.objects().clone(),
            targets: self.targets.clone(),
            clock: self.env.clock.clone(),
            entropy: self.env.entropy.clone(),
            cluster: self.locked.cluster(),
            region,
        }
    }
}
