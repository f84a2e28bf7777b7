//! What a server process builds from its settings and keeps across in-process restarts: keys, sockets, the access log and the trace
//! exporter. A setting that is wired here applies to every mode.

mod banner;
pub mod console;
mod find_cluster;
pub mod first_steps;
mod interrupt;
mod listeners;
mod main_loop;
pub mod modes;
mod not_ready;
pub mod restart;
pub mod service_manager;
pub mod startup_setup;
mod takeover;
pub mod temporary;

use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;

use anyhow::Context as _;
use cairn_apply::Setup;
use cairn_core::NodeId;
use cairn_gateway::GatewayConfig;
use futures::future::join;
use tokio::task::JoinSet;

use crate::config::credentials::Credentials;
use crate::config::node::NodeConfig;
use crate::config::state_dir::RunningNode;
use crate::config::tls::{self, TlsConfig};
use crate::config::{key_files, master_keys};
use crate::drives::remembered;
use crate::drives::watchdog::Watchdog;
use crate::drives::witness::WitnessFile;
use crate::environment::Environment;
use crate::otlp::Exporter;
use crate::process::console::ConsoleServer;
use crate::process::interrupt::Interrupt;
use crate::process::listeners::Listeners;
use crate::process::restart::StopReason;
use crate::process::temporary::Seed;
use crate::request_log::access_log::AccessLog;
use crate::start::phase::Startup;
use crate::start::root_key::RootKeySources;
use crate::start::{NodeRuntime, ServerHandle};
use crate::{metrics, terminal};

struct Process {
    /// The settings, with `drives` extended by the drives that were added at run time (`drives.json`).
    pub config: NodeConfig,
    listed_drives: Vec<PathBuf>,
    added_drives: Vec<PathBuf>,
    /// The components have been started and stopped before.
    is_restart: bool,
    pub env: Environment,
    pub watchdog: Option<Arc<Watchdog>>,
    pub interrupt: Interrupt,
    pub startup: Arc<Startup>,
    not_ready: JoinSet<Infallible>,
    pub gateway: GatewayResources,
    pub listeners: Listeners,
}

/// What the gateway needs from the settings. A storage-only node ignores those settings and uses the defaults.
#[derive(Default)]
struct GatewayResources {
    pub config: GatewayConfig,
    root_key: Option<Credentials>,
    setup: Setup,
    pub seed: Option<Seed>,
    _traces: Option<Exporter>,
    access_log: Option<AccessLog>,
}

impl GatewayResources {
    fn load(config: &NodeConfig) -> anyhow::Result<Self> {
        let root_key = config.root_key()?;
        let setup = startup_setup::load(config)?;
        let master_keys =
            master_keys::open(config.master_keys.as_deref(), config.vault.as_ref(), &config.all_drives())?;
        let tls = config.tls.as_ref().map(TlsConfig::open).transpose()?;
        let traces = config.otlp.start()?;
        let sampler = traces.as_ref().map(|traces| traces.sampler());
        let config = GatewayConfig { master_keys, tls, sampler, ..config.gateway() };
        Ok(Self { config, root_key, setup, seed: None, _traces: traces, access_log: None })
    }
}

/// The S3 endpoint and the console, while they serve in the background.
struct Servers {
    s3: Option<ServerHandle>,
    console: Option<ConsoleServer>,
}

impl Process {
    /// Reads and validates the files that the settings name. Creates none, so a refused start leaves nothing behind.
    pub fn new(config: NodeConfig) -> anyhow::Result<Self> {
        let interrupt = Interrupt::install()?;
        config.require_keys_outside_drives()?;
        if !config.is_temporary {
            config.all_drives().iter().chain([&config.state]).try_for_each(|dir| temporary::require_permanent(dir))?;
        }
        let gateway =
            if config.is_storage_only() { GatewayResources::default() } else { GatewayResources::load(&config)? };
        let mut env = Environment::real(&config)?;
        let watchdog = Watchdog::for_server(&env.files, &config);
        if let Some(watchdog) = &watchdog {
            watchdog.set_witness(WitnessFile::new(env.files.clone(), &config.state).independent_record());
            env.files = watchdog.filesystem();
        }
        let mut process = Self {
            env,
            watchdog,
            listed_drives: config.drives.clone(),
            added_drives: Vec::new(),
            is_restart: false,
            config,
            interrupt,
            startup: Arc::new(Startup::reporting_to(|message| service_manager::status(message))),
            not_ready: JoinSet::new(),
            gateway,
            listeners: Listeners::default(),
        };
        process.find_drives(Vec::new())?;
        crate::drives::markers::unfinished_restore::refuse_or_complete(&*process.env.files, &process.config.drives)?;
        Ok(process)
    }

    /// Determines the directories for the next start. `added` are the drives that were added since the last start; they are used
    /// even if they could not be recorded in `drives.json`.
    pub fn find_drives(&mut self, added: Vec<PathBuf>) -> anyhow::Result<()> {
        self.watchdog.iter().for_each(|watchdog| watchdog.set_starting(true));
        let files = &*self.env.files;
        self.added_drives.extend(added);
        self.config.drives = remembered::resolve(files, &self.config, &self.listed_drives)?;
        for path in &self.added_drives {
            if !remembered::contains(&self.config.drives, path) && remembered::identity(files, path).is_some() {
                self.config.drives.push(path.clone());
            }
        }
        Ok(())
    }

    /// Binds the addresses, and only then creates the state directory and the access log. Call it once.
    pub async fn open(&mut self) -> anyhow::Result<()> {
        let Self { config, gateway, listeners, .. } = self;
        *listeners = Listeners::bind(config).await?;
        // A cluster node creates its state directory later, when its secret has been accepted.
        if !config.is_cluster_node() {
            key_files::create_directory(&config.state, 0o700).with_context(|| config.state.display().to_string())?;
        }
        if !config.is_storage_only() {
            gateway.config.console =
                listeners.console.as_ref().map(|console| console.public_address(config.tls.is_some()));
            gateway.access_log = config.access_log.open()?;
            config.access_log.apply(gateway.access_log.as_ref(), &mut gateway.config);
        }
        Ok(())
    }

    /// Where the root key may come from. Call it for each start, because the key saved in the state directory can change.
    pub fn root_key_sources(&self) -> RootKeySources {
        RootKeySources {
            from_env: self.gateway.root_key.clone(),
            saved: Credentials::saved_in(&self.config.state),
            is_restart: self.is_restart,
            ..RootKeySources::default()
        }
    }

    /// The URL of the S3 endpoint. Empty if there is none.
    pub fn s3_endpoint(&self) -> String {
        self.listeners.s3_address.map(|address| tls::endpoint(address, self.config.tls.is_some())).unwrap_or_default()
    }

    /// This process's entry in `nodes.json`.
    pub fn running_node(&self, node: NodeId) -> RunningNode {
        RunningNode {
            id: node.to_string(),
            pid: std::process::id(),
            s3: self.s3_endpoint(),
            certificate: self.gateway.config.tls.as_ref().map(|tls| tls.files().certificate.clone()),
            region: self.config.region.clone(),
            peer: None,
            metrics: self.listeners.metrics_address.filter(|_| self.config.is_storage_only()),
        }
    }

    /// Responds with 503 on all addresses until [`Self::end_not_ready`]. Without it, new connections wait in the listen queue.
    pub fn begin_not_ready(&mut self) -> io::Result<()> {
        if self.not_ready.is_empty() {
            let Listeners { s3, console, metrics, .. } = &self.listeners;
            let console = console.as_ref().map(|console| &console.listener);
            let tls = self.gateway.config.tls.as_ref();
            self.not_ready = not_ready::spawn(s3.as_ref(), console, metrics.as_ref(), tls, &self.startup)?;
        }
        Ok(())
    }

    pub async fn end_not_ready(&mut self) {
        self.not_ready.shutdown().await;
    }

    /// See [`startup_setup::apply`].
    pub async fn apply_setup(&mut self, runtime: NodeRuntime) -> anyhow::Result<Option<Box<NodeRuntime>>> {
        let is_takeover = !self.config.taken_over.is_empty() && !self.config.is_cluster_node();
        let applying = startup_setup::apply(
            runtime,
            &mut self.gateway.setup,
            self.gateway.seed.take(),
            is_takeover,
            self.interrupt.signal(),
        );
        Ok(Box::pin(applying).await?.map(Box::new))
    }

    /// Starts the S3 endpoint and the console. The caller must write `nodes.json` first, because a client that gets a response
    /// may next run a command that needs the file.
    pub fn start_servers(&self, runtime: &NodeRuntime) -> io::Result<Servers> {
        let listener = self.listeners.s3.as_ref().map(restart::duplicate_listener).transpose()?;
        Ok(Servers {
            s3: listener.map(|listener| runtime.serve(listener)),
            console: self.listeners.console.as_ref().map(|console| console.serve(runtime)).transpose()?,
        })
    }

    /// Serves until a shutdown, a failure or `other_reason`, and then lets the running requests finish.
    pub async fn serve(
        &mut self,
        runtime: &NodeRuntime,
        servers: Servers,
        other_reason: impl Future<Output = StopReason>,
    ) -> StopReason {
        let metrics = runtime.metrics(servers.console.as_ref().map(ConsoleServer::console));
        let mut metrics_server = pin!(metrics::listener::serve_if_enabled(self.listeners.metrics.as_ref(), metrics));
        self.watchdog.iter().for_each(|watchdog| watchdog.set_starting(false));
        let reason = tokio::select! {
            result = self.interrupt.received() => StopReason::Exit(result),
            failure = runtime.failed() => StopReason::Failed(failure),
            removal = runtime.removed() => StopReason::Removed(removal),
            () = self.env.faults.reopen_requested() => StopReason::drive_cleared(),
            reason = other_reason => reason,
            never = runtime.keep_root_key_saved(&self.config.state) => match never {},
            never = runtime.record_metrics_history(&self.config.state) => match never {},
            never = Box::pin(runtime.inspect(&self.config)) => match never {},
            never = &mut metrics_server => match never {},
        };
        if !self.config.is_cluster_node() && !self.config.is_temporary {
            terminal::notice("waiting for running requests to finish");
        }
        let is_exiting = matches!(reason, StopReason::Exit(_));
        if is_exiting {
            service_manager::stopping();
            // Close the sockets, so that new connections are refused instead of queued.
            self.listeners.s3 = None;
            self.listeners.console = None;
        }
        let shutdown = runtime.begin_shutdown(servers.s3, is_exiting, self.interrupt.signal());
        let aborted = tokio::select! {
            (aborted, ()) = join(shutdown, ConsoleServer::stop(servers.console)) => aborted,
            never = &mut metrics_server => match never {},
        };
        if aborted > 0 {
            terminal::notice(format_args!("closed {aborted} connections whose requests did not finish in time"));
        }
        match (reason, runtime.newer_generation()) {
            (StopReason::Failed(_) | StopReason::Removed(_), Some(newer)) => StopReason::Restart(newer.to_string()),
            (reason, _) => reason,
        }
    }
}
