//! The main loop of `cairn server`: a standalone server with all roles in one process.

use std::num::NonZeroU16;
use std::sync::Arc;

use cairn_core::DriveId;
use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_gateway::GatewayConfig;
use cairn_journal::WriterMode;
use cairn_journal::files::real::RealFs;
use cairn_lsm::BTreeMemtableFactory;
use cairn_oplog::{OpLogError, RecoveryDirectives, RecoveryRejection};
use cairn_repair::RepairConfig;

use crate::config::credentials::Credentials;
use crate::config::key_files;
use crate::config::master_keys;
use crate::config::server::ServerConfig;
use crate::config::tls::TlsConfig;
use crate::drives::discovery::{self, Discovery, SkippedDir};
use crate::drives::locked::LockedDrives;
use crate::drives::topology::MissingDrivePolicy;
use crate::drives::topology::StartPolicy;
use crate::environment::Environment;
use crate::runtime::NodeRuntime;
use crate::runtime::restart::{self, RestartPolicy, StopReason};
use crate::runtime::root_key::RootKeySources;
use crate::runtime::standalone::{self, Endpoints, ShutdownSignal};
use crate::terminal;

/// The options of `cairn server` that have no key in the configuration file.
#[derive(Debug)]
pub struct ServerOptions {
    /// Creates a new cluster on empty directories.
    pub form: bool,
    /// Drives to declare permanently lost.
    pub without: Vec<DriveId>,
    /// Starts even if the lost drives held the only copy of some log entries.
    pub accept_loss: bool,
    /// Keeps each drive's chunk index on disk, with a cache of this size.
    pub index_cache_mib: Option<NonZeroU16>,
}

/// Runs until a shutdown signal or an unrecoverable failure.
pub async fn run(mut config: ServerConfig, args: ServerOptions) -> anyhow::Result<()> {
    let mut signals = ShutdownSignal::install()?;
    let env_root_key = Credentials::from_environment()?;
    let master_keys = master_keys::open(config.master_keys.as_deref(), config.vault.as_ref(), &config.drives)?;
    key_files::require_state_outside_drives(&config.state, &config.drives)?;
    if let Some(tls) = &config.tls {
        key_files::require_outside_drives(&tls.key, &config.drives)?;
    }
    let files = RealFs::shared();
    // Validate the directories and bind the address before anything is created.
    let mut discovery = discovery::discover(&*files, &config.drives, args.form)?;
    let mut endpoints = Endpoints::bind(config.listen, config.metrics, &config.console, &config.state).await?;
    endpoints.create_state_dir()?;
    let env = Environment {
        files,
        memtables: Arc::new(BTreeMemtableFactory),
        index_cache_mib: args.index_cache_mib,
        clock: SystemClock::start(),
        entropy: SystemEntropy::shared(),
        writer_mode: WriterMode::Thread,
        log_retention: config.log_retention,
    };
    let tls = config.tls.as_ref().map(TlsConfig::open).transpose()?;
    let (signature_v2, drain_delay) = (config.signature_v2, config.drain_delay);
    let gateway = GatewayConfig {
        signature_v2,
        trusted_proxies: crate::config::trusted_proxy::networks(&config.trusted_proxies),
        console: endpoints.console.as_ref().map(|console| console.public_address(tls.is_some())),
        tls,
        drain_delay,
        master_keys,
        ..GatewayConfig::default()
    };
    let access_log = config.access_log.open()?;
    let gateway = config.access_log.apply(access_log.as_ref(), gateway);
    let mut directives = RecoveryDirectives {
        declared_lost: args.without.iter().copied().collect(),
        accept_loss: args.accept_loss,
        ..RecoveryDirectives::default()
    };
    let identities = discovery.present.iter().map(|(_, identity)| *identity);
    let cluster = key_files::load_or_create_cluster_file(&config.state, identities, &*env.entropy)?;
    let mut locked = LockedDrives::open_server(&env, &discovery, &cluster)?;
    let mut restart_policy = RestartPolicy::default();
    loop {
        let policy = StartPolicy {
            bootstrapped: discovery.bootstrapped,
            missing_drives: MissingDrivePolicy::Skip,
            directives: std::mem::take(&mut directives),
        };
        let root_key = RootKeySources { from_env: env_root_key.clone(), saved: Credentials::saved_in(&config.state) };
        let slow = standalone::print_if_slow();
        let started = NodeRuntime::start_standalone(
            env.clone(),
            locked,
            policy,
            root_key,
            RepairConfig::default(),
            gateway.clone(),
        )
        .await;
        drop(slow);
        let runtime = started.map_err(|error| add_advice(error, &discovery))?;
        let warnings = warnings(&runtime, &discovery);
        let failed = match standalone::serve(runtime, &mut endpoints, &mut signals, "directories", &warnings).await? {
            StopReason::Signal => return Ok(()),
            StopReason::Failed(failed) => failed,
        };
        if !restart_policy.should_restart(&failed.cause) {
            return Err(failed.cause.into());
        }
        terminal::notice(format_args!("{}; restarting with the working drives", failed.cause));
        config.drives.extend(failed.added_drives);
        discovery = discovery::discover(&*env.files, &config.drives, false)?;
        locked = restart::retry_while_locked(|| LockedDrives::open_server(&env, &discovery, &cluster)).await?;
    }
}

/// Warnings about missing drives, with their remedies.
fn warnings(runtime: &NodeRuntime, discovery: &Discovery) -> Vec<String> {
    let mut warnings: Vec<String> = discovery.skipped.iter().map(describe).collect();
    if let Some(read_only) = runtime.metadata().read_only() {
        let missing_ids = id_list(&read_only.missing);
        warnings.push(match runtime.metadata().status().log.failures.iter().find(|left| left.is_full()) {
            Some(full) => format!("{full}; free some space there and start again"),
            None => format!(
                "restore the drives and start again. If they are permanently lost, start with --without \
                 {missing_ids}; this loses no data"
            ),
        });
    }
    warnings
}

fn describe(skipped: &SkippedDir) -> String {
    format!("{} {}", skipped.path.display(), skipped.reason)
}

fn id_list(drives: &[DriveId]) -> String {
    drives.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Adds remedies to a startup error caused by missing drives.
fn add_advice(error: anyhow::Error, discovery: &Discovery) -> anyhow::Error {
    let missing = error.chain().find_map(|cause| match cause.downcast_ref() {
        Some(OpLogError::Rejected { rejection: RecoveryRejection::TooManyMissing { missing, .. }, .. }) => {
            Some(missing)
        }
        _ => None,
    });
    let mut advice: Vec<String> = discovery.skipped.iter().map(describe).collect();
    if let Some(missing) = missing {
        advice.push(format!(
            "restore the drives. If they are permanently lost, start with --without {} --accept-loss; this \
             discards the changes that only those drives hold, and the objects with too many chunks on them",
            id_list(missing)
        ));
    }
    if advice.is_empty() { error } else { anyhow::anyhow!("{error:#}; {}", advice.join("; ")) }
}
