//! The main loop of a standalone server, with all roles in one process.

use anyhow::Context as _;
use cairn_core::DriveId;
use cairn_gateway::GatewayConfig;
use cairn_journal::files::real::RealFs;
use cairn_oplog::{OpLogError, RecoveryDirectives, RecoveryRejection};

use crate::config::credentials::Credentials;
use crate::config::key_files;
use crate::config::master_keys;
use crate::config::node::NodeConfig;
use crate::config::state_dir::CLUSTER_FILE;
use crate::config::tls::TlsConfig;
use crate::drives::discovery::{self, Discovery, DiscoveryError, SkippedDir};
use crate::drives::locked::LockedDrives;
use crate::drives::topology::MissingDrivePolicy;
use crate::drives::topology::StartPolicy;
use crate::environment::Environment;
use crate::runtime::NodeRuntime;
use crate::runtime::halted::Standby;
use crate::runtime::metadata_store;
use crate::runtime::restart::{self, RestartPolicy, StopReason};
use crate::runtime::root_key::{RootKeySources, WrongSecret};
use crate::runtime::standalone::{self, Endpoints, ShutdownSignal};
use crate::runtime::startup_setup;
use crate::terminal;

/// The options of `cairn server` that have no key in the configuration file.
#[derive(Debug)]
pub struct ServerOptions {
    /// Creates a new cluster on empty directories.
    pub form: bool,
    /// Starts even if the configured cluster secret does not decrypt the access keys.
    pub accept_new_secret: bool,
    /// Drives to declare permanently lost.
    pub without: Vec<DriveId>,
    /// Starts even if log entries are lost, in a new generation.
    pub accept_loss: bool,
    /// The highest supported state machine version. Only upgrade tests lower it.
    pub state_machine_version: u8,
}

/// Runs until a shutdown signal or an unrecoverable failure.
pub async fn run(mut config: NodeConfig, args: ServerOptions) -> anyhow::Result<()> {
    let mut signals = ShutdownSignal::install()?;
    let env_root_key = config.root_key()?;
    let mut setup = startup_setup::load(&config)?;
    let master_keys = master_keys::open(config.master_keys.as_deref(), config.vault.as_ref(), &config.all_drives())?;
    config.require_standalone()?;
    config.require_keys_outside_drives()?;
    let files = RealFs::shared();
    let traces = config.otlp.start()?;
    // Validate the directories and bind the address before anything is created.
    let mut discovery = match discovery::discover(&*files, &config.drives, args.form) {
        // Empty directories are unmounted disks only if this server has had drives before.
        Err(DiscoveryError::NoDrives(_)) if config.state.join(CLUSTER_FILE).symlink_metadata().is_err() => {
            discovery::discover(&*files, &config.drives, true)
        }
        Err(DiscoveryError::BootstrapInterrupted) => discovery::discover(&*files, &config.drives, true),
        discovered => discovered,
    }?;
    if !discovery.bootstrapped {
        discovery.to_format.iter().chain([&config.state]).try_for_each(|dir| key_files::require_writable(dir))?;
    }
    let mut endpoints = Endpoints::bind(config.s3_address(), config.metrics, &config.console, &config.state).await?;
    endpoints.create_state_dir()?;
    let env = Environment::real(&config)?;
    let tls = config.tls.as_ref().map(TlsConfig::open).transpose()?;
    let gateway = GatewayConfig {
        console: endpoints.console.as_ref().map(|console| console.public_address(tls.is_some())),
        tls,
        master_keys,
        ..config.gateway()
    };
    let access_log = config.access_log.open()?;
    let gateway = config.access_log.apply(access_log.as_ref(), gateway);
    let gateway = GatewayConfig { sampler: traces.as_ref().map(|traces| traces.sampler()), ..gateway };
    let mut directives = RecoveryDirectives {
        declared_lost: args.without.iter().copied().collect(),
        accept_loss: args.accept_loss,
        ..RecoveryDirectives::default()
    };
    let cluster_path = config.cluster_file_path();
    let is_secret_unconfirmed = config.cluster_secret.is_some() && !cluster_path.exists() && !args.accept_new_secret;
    let identities = discovery.present.iter().map(|(_, identity)| *identity);
    let cluster = key_files::load_or_create_cluster_file(
        &config.state,
        identities,
        config.shared_secret()?.as_ref(),
        &*env.entropy,
    )?;
    let metadata_drives = config.metadata_drive_settings();
    let lock = |discovery: &Discovery| {
        LockedDrives::open_server(&env, discovery, &cluster)?.with_metadata_drives(&env, &metadata_drives)
    };
    let mut locked = lock(&discovery)?;
    let standby = Standby { node: locked.node(), tls: gateway.tls.clone(), settings: None };
    let mut restart_policy = RestartPolicy::default();
    loop {
        let policy = StartPolicy {
            bootstrapped: discovery.bootstrapped,
            missing_drives: MissingDrivePolicy::Skip,
            directives: std::mem::take(&mut directives),
            state_machine_version: args.state_machine_version,
        };
        let root_key = RootKeySources {
            from_env: env_root_key.clone(),
            saved: Credentials::saved_in(&config.state),
            is_secret_unconfirmed,
            is_joining: false,
        };
        let slow = standalone::print_if_slow();
        let started =
            NodeRuntime::start_standalone(env.clone(), locked, policy, root_key, config.repair(), gateway.clone())
                .await;
        drop(slow);
        if started.as_ref().is_err_and(|error| error.is::<WrongSecret>()) {
            // It was created above, and would make the next start refuse the right secret.
            std::fs::remove_file(&cluster_path).with_context(|| cluster_path.display().to_string())?;
        }
        let runtime = match started {
            Ok(runtime) => runtime,
            Err(error) => {
                return standby
                    .hold(error, &endpoints, &mut signals)
                    .await
                    .map_err(|error| add_advice(error, &discovery));
            }
        };
        let mut warnings = warnings(&runtime, &discovery);
        if config.cluster_secret.is_some() {
            warnings.push("this is a standalone server; for a cluster, add --peers".to_owned());
        }
        let failed = match standalone::serve(runtime, &mut endpoints, &mut signals, &mut setup, "", &warnings).await {
            Ok(StopReason::Signal) => return Ok(()),
            Ok(StopReason::Failed(failed)) => failed,
            Err(error) => return standby.hold(error, &endpoints, &mut signals).await,
        };
        if !restart_policy.should_restart(&failed.cause) {
            return Err(failed.cause.into());
        }
        terminal::notice(format_args!("{}; restarting with the working drives", failed.cause));
        config.drives.extend(failed.added_drives);
        discovery = discovery::discover(&*env.files, &config.drives, false)?;
        locked = restart::retry_while_locked(|| lock(&discovery)).await?;
    }
}

/// Warnings about missing drives, with their remedies.
fn warnings(runtime: &NodeRuntime, discovery: &Discovery) -> Vec<String> {
    let mut warnings: Vec<String> = discovery.skipped.iter().map(describe).collect();
    if discovery.skipped.iter().any(|skipped| !skipped.io_error) {
        warnings
            .push("an empty directory is not used: mount its disk, or format it with `cairn drive add DIR`".to_owned());
    }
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
    let is_attached = |drive: &DriveId| discovery.present.iter().any(|(_, identity)| identity.drive == *drive);
    // An attached drive counts as missing if its log is damaged. Its chunks are still needed, so it must not be given up.
    let detached = missing.filter(|missing| !missing.iter().all(is_attached));
    if let Some(missing) = detached {
        advice.push(format!(
            "reattach the drives. If they are permanently lost, start with --without {} --accept-loss, which \
             discards the changes and objects that depend on them",
            id_list(missing)
        ));
    }
    if metadata_store::is_log_shortened(&error) {
        advice.push(
            "continuing would silently drop acknowledged changes. Reattach the current drives, or start with --accept-loss, \
             which discards those changes"
                .to_owned(),
        );
    }
    if missing.is_none_or(|missing| missing.iter().any(is_attached)) && metadata_store::is_unusable(&error) {
        advice.push(
            "if the metadata is permanently lost, rebuild it with `cairn recover --scan`, or with `cairn restore` from an \
             external backup"
                .to_owned(),
        );
    }
    if advice.is_empty() { error } else { anyhow::anyhow!("{error:#}; {}", advice.join("; ")) }
}
