//! The mode of a standalone server, with all roles in one process.

use anyhow::Context as _;
use cairn_admin_api::format::shell::quote;
use cairn_core::DriveId;
use cairn_oplog::{OpLogError, RecoveryDirectives, RecoveryRejection};
use cairn_storage_node::DriveDir;

use crate::config::cluster_file::ClusterFile;
use crate::config::credentials::Credentials;
use crate::config::join_token::SharedSecret;
use crate::config::key_files;
use crate::config::node::NodeConfig;
use crate::config::state_dir::CLUSTER_FILE;
use crate::config::takeover::{KeyMove, refuse_beside_minio};
use crate::drives::discovery::{self, Discovery, DiscoveryError, SkippedDir};
use crate::drives::locked::{LockError, LockedDrives, refuse_member, retry_while_locked};
use crate::drives::read_only::id_list;
use crate::drives::user_state;
use crate::drives::witness::WitnessFile;
use crate::metadata_store::StoreError;
use crate::process::Process;
use crate::process::banner::{self, Banner, NodesFileGuard};
use crate::process::main_loop::{self, Components, Mode};
use crate::process::restart::StopReason;
use crate::process::takeover;
use crate::start::NodeRuntime;
use crate::start::evidence::{MissingDrivePolicy, PreviousRun, StartPolicy};
use crate::start::failure::{StartFailure, StartRefusal};
use crate::start::root_key::RootKeySources;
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
    /// With `accept_loss`, also discards the intact entries that follow a damaged one.
    pub truncate_log: bool,
    /// The highest supported state machine version. Only upgrade tests lower it.
    pub state_machine_version: u8,
}

/// Runs until a shutdown signal or an unrecoverable failure.
pub async fn run(config: NodeConfig, options: ServerOptions) -> anyhow::Result<()> {
    config.require_standalone()?;
    let listed = config.drives.clone();
    config.require_keys_outside_drives()?;
    let key_move = KeyMove::begin(&config)?;
    let mut process = Process::new(config)?;
    // Validate the directories before anything is created.
    let discovery = discover(&process, options.form)?;
    refuse_cluster_node(&process, &discovery)?;
    process.env.imports.require_minio_stopped()?;
    if !discovery.bootstrapped && !process.config.taken_over.is_empty() {
        takeover::Plan::read(&process.env.imports, process.env.clock.wall())
            .context("cannot take over MinIO's drives")?;
    }
    process.open().await?;
    let Process { config, env, .. } = &process;
    let _nodes_file = NodesFileGuard { state: config.state.clone() };
    let is_secret_unconfirmed =
        config.cluster_secret.is_some() && !config.cluster_file_path().exists() && !options.accept_new_secret;
    let identities = discovery.present.iter().map(|(_, identity)| *identity);
    let secret = config.shared_secret()?;
    let cluster = key_files::load_or_create_cluster_file(&config.state, identities, secret.as_ref(), &*env.entropy)?;
    let locked = lock(&process, &discovery, &cluster)?;
    user_state::record_paths(&config.state, &[listed, config.drives.clone()].concat())?;
    if key_move.map(KeyMove::finish).transpose()? == Some(true) {
        terminal::notice(format_args!(
            "moved the keys to {}; every start needs this --state now",
            config.state.display()
        ));
    }
    if !config.taken_over.is_empty()
        && let Err(error) = user_state::link(&config.state)
    {
        tracing::info!(%error, "cannot record the state directory, so commands may need --dir");
    }
    let node = locked.node();
    let mut server = Server {
        cluster,
        first_drives: Some((discovery, locked)),
        directives: RecoveryDirectives {
            declared_lost: options.without.into_iter().collect(),
            accept_loss: options.accept_loss,
            keep_after_damage: !options.truncate_log,
            ..RecoveryDirectives::default()
        },
        is_secret_unconfirmed,
        state_machine_version: options.state_machine_version,
        previous_run: PreviousRun::default(),
    };
    let Err(failure) = main_loop::run(&mut process, &mut server).await else { return Ok(()) };
    super::wait_if_halted(&mut process, node, None, failure).await
}

struct Server {
    cluster: ClusterFile,
    /// The drives for the first start, already locked. A restart inspects the directories again, and never formats one.
    first_drives: Option<(Discovery, LockedDrives)>,
    /// These directives apply only to the first start.
    directives: RecoveryDirectives,
    previous_run: PreviousRun,
    is_secret_unconfirmed: bool,
    state_machine_version: u8,
}

impl Mode for Server {
    async fn start_and_serve(
        &mut self,
        process: &mut Process,
    ) -> Result<Option<(Components, StopReason)>, StartFailure> {
        let (discovery, locked) = match self.first_drives.take() {
            Some(drives) => drives,
            None => {
                let discovery = discovery::discover(&*process.env.files, &process.config.drives, false)
                    .map_err(anyhow::Error::from)?;
                let locked = retry_while_locked(|| lock(process, &discovery, &self.cluster)).await?;
                (discovery, locked)
            }
        };
        let policy = StartPolicy {
            bootstrapped: discovery.bootstrapped,
            missing_drives: MissingDrivePolicy::Skip,
            directives: std::mem::take(&mut self.directives),
            state_machine_version: self.state_machine_version,
            previous_run: self.previous_run.clone(),
        };
        let root_key = RootKeySources {
            is_secret_unconfirmed: self.is_secret_unconfirmed,
            warns_if_guessable: !process.config.is_temporary,
            ..process.root_key_sources()
        };
        let Process { config, env, gateway, .. } = &*process;
        let mut repair = config.repair();
        // Double the timeout, because a disk may have to spin up first.
        repair.drive_timeout *= 2;
        let slow = banner::print_if_slow();
        let locked = locked.with_witness(env, process.watchdog.clone());
        let starting =
            NodeRuntime::start_standalone(env.clone(), locked, policy, root_key, repair, gateway.config.clone());
        let started = Box::pin(starting).await;
        drop(slow);
        if matches!(started, Err(StartFailure::Refused(StartRefusal::WrongSecret))) {
            // Remove the cluster file that this process created, or the next start would refuse the right secret.
            let path = config.cluster_file_path();
            std::fs::remove_file(&path).with_context(|| path.display().to_string())?;
        }
        let runtime = started.map_err(|failure| add_advice(failure, &discovery, process))?;
        let mut warnings = warnings(&runtime, &discovery);
        if config.cluster_secret.is_some() {
            warnings.push("this is a standalone server; for a cluster, add --peers".to_owned());
        }
        let stopped = Box::pin(banner::serve(process, runtime, &Banner { warnings, ..Banner::default() })).await?;
        if let Some((Components::Full(runtime), _)) = &stopped {
            runtime.update_previous_run(&mut self.previous_run);
        }
        Ok(stopped)
    }
}

fn discover(process: &Process, form: bool) -> anyhow::Result<Discovery> {
    let Process { config, env, .. } = process;
    // Empty directories may be unmounted disks, and are then not formatted. But if the keys are on a drive, that drive is
    // mounted; and if no credentials are saved with them, the first start was interrupted, so formatting is safe.
    let may_format = || env.imports.has_keys_on_drive && !Credentials::path_in(&config.state).exists();
    let discovery = match discovery::discover(&*env.files, &config.drives, form) {
        Err(DiscoveryError::NoDrives(_)) if may_format() => discovery::discover(&*env.files, &config.drives, true),
        // Without a cluster file the server is new, so empty directories are not unmounted disks and may be formatted.
        Err(DiscoveryError::NoDrives(_)) if config.state.join(CLUSTER_FILE).symlink_metadata().is_err() => {
            discovery::discover(&*env.files, &config.drives, true)
        }
        Err(DiscoveryError::BootstrapInterrupted) => discovery::discover(&*env.files, &config.drives, true),
        discovered => discovered,
    }?;
    if !discovery.bootstrapped {
        refuse_beside_minio(config, &discovery.to_format)?;
        discovery.to_format.iter().chain([&config.state]).try_for_each(|dir| key_files::require_writable(dir))?;
    }
    Ok(discovery)
}

/// Refuses a start that is meant for a cluster but lacks `--peers`, before it creates a cluster file or formats a drive.
fn refuse_cluster_node(process: &Process, discovery: &Discovery) -> anyhow::Result<()> {
    let Process { config, env, .. } = process;
    if !discovery.bootstrapped && matches!(config.shared_secret()?, Some(SharedSecret::Token(_))) {
        anyhow::bail!(
            "the cluster secret is a join token, but --peers is missing: list at least one node of that cluster"
        );
    }
    if !config.cluster_file_path().exists() {
        for (path, _) in &discovery.present {
            // A drive that cannot be opened is reported when the drives are locked.
            if let Ok(record) = DriveDir::open(env.files.clone(), path).and_then(|dir| dir.member_record()) {
                refuse_member(path, &record)?;
            }
        }
    }
    Ok(())
}

fn lock(process: &Process, discovery: &Discovery, cluster: &ClusterFile) -> Result<LockedDrives, LockError> {
    let Process { config, env, .. } = process;
    LockedDrives::open_server(env, discovery, cluster)?.with_metadata_drives(env, &config.metadata_drive_settings())
}

/// Warnings about missing drives, with their remedies.
fn warnings(runtime: &NodeRuntime, discovery: &Discovery) -> Vec<String> {
    let mut warnings: Vec<String> = discovery.skipped.iter().map(describe).collect();
    let read_only_remedy = runtime.local_drives.read_only_remedy();
    // Suggest `cairn drive add` only if the server is writable, because a read-only server cannot add a drive.
    let is_writable = read_only_remedy.is_none();
    for skipped in discovery.skipped.iter().filter(|skipped| is_writable && !skipped.io_error && skipped.path.is_dir())
    {
        let path = quote(&skipped.path.to_string_lossy());
        warnings.push(format!(
            "an empty directory is not used: mount its disk, or format it with `cairn drive add {path}`"
        ));
    }
    warnings.extend(read_only_remedy);
    warnings
}

fn describe(skipped: &SkippedDir) -> String {
    format!("{} {}", skipped.path.display(), skipped.reason)
}

/// Advice for drives whose logs have diverged: how to keep the log on `drives`, and discard the one on the other drives.
fn keep_history(drives: &[DriveId], discovery: &Discovery, process: &Process) -> String {
    let latest = WitnessFile::new(process.env.files.clone(), &process.config.state).drives();
    let (own, others): (Vec<_>, Vec<_>) =
        discovery.present.iter().partition(|(_, identity)| drives.contains(&identity.drive));
    // Claim that the server last ran on these drives only if the witness names some of them, and none of the others.
    let has_continued = drives.iter().any(|drive| latest.contains(drive))
        && !others.iter().any(|(_, identity)| latest.contains(&identity.drive));
    format!(
        "to keep {}{}, unmount the other drives and start with --without {} --accept-loss",
        own.iter().map(|(path, _)| path.display().to_string()).collect::<Vec<_>>().join(", "),
        if has_continued {
            " (where the server last ran, with all changes since the drives were separated)"
        } else {
            ""
        },
        id_list(others.iter().map(|(_, identity)| &identity.drive))
    )
}

/// Adds remedies to a failure that missing drives may have caused.
fn add_advice(failure: StartFailure, discovery: &Discovery, process: &Process) -> StartFailure {
    let skipped: Vec<String> = discovery.skipped.iter().map(describe).collect();
    let advice = match &failure {
        // Add no advice after a panic: the halted server stays up, and prints its own remedy.
        _ if failure.panic().is_some() => Vec::new(),
        // A write has failed, but the log itself may be intact. Do not advise a remedy that rebuilds the log.
        StartFailure::Store(StoreError::Log(OpLogError::Rejected {
            rejection: RecoveryRejection::LogLost { .. },
            failed,
        })) if failed.iter().any(|failure| process.env.faults.has_write_failure(failure.drive)) => {
            let causes: Vec<String> = failed.iter().map(ToString::to_string).chain(skipped).collect();
            return anyhow::anyhow!("the operation log cannot be written: {}. {UNWRITABLE_ADVICE}", causes.join("; "))
                .into();
        }
        StartFailure::Store(error) => log_advice(error, skipped, discovery, process),
        _ => skipped,
    };
    if advice.is_empty() {
        return failure;
    }
    anyhow::anyhow!("{:#}; {}", anyhow::Error::from(failure), advice.join("; ")).into()
}

const UNWRITABLE_ADVICE: &str = "Check the disk, its cable and the kernel's log, and start again. If the disk accepts no more writes, \
     copy the drive's directory to another disk with `cp -a`, unmount the old disk, and start with the new path";

const REBUILD_ADVICE: &str = "first reattach any drive that is absent, and make room if a disk or a quota is full; \
     if the metadata is permanently lost, rebuild it with \
     `cairn recover --scan`, or with `cairn restore --from URL --key-file FILE` (URL is an external backup, and FILE is its key)";

/// `advice` describes the skipped directories. Appends the remedies for a log that did not open.
fn log_advice(error: &StoreError, mut advice: Vec<String>, discovery: &Discovery, process: &Process) -> Vec<String> {
    let is_attached = |drive: &DriveId| discovery.present.iter().any(|(_, identity)| identity.drive == *drive);
    match error.rejection() {
        // An attached drive counts as missing if its log is damaged. Its chunks are still needed, so it must not be given up.
        Some(RecoveryRejection::TooManyMissing { missing, .. }) => {
            if !missing.iter().all(is_attached) {
                advice.push(format!(
                    "reattach the drives. With a new state directory, also list those that were added later. If they are permanently lost, \
                     start with --without {} --accept-loss, which discards the changes and objects that depend on them",
                    id_list(missing.iter().filter(|drive| !is_attached(drive)))
                ));
            }
            advice.extend(missing.iter().any(is_attached).then(|| REBUILD_ADVICE.to_owned()));
        }
        Some(RecoveryRejection::Stale { missing, .. }) => {
            let absent = id_list(missing.iter().filter(|drive| !is_attached(drive)));
            let without = if absent.is_empty() { absent } else { format!("--without {absent} ") };
            advice.push(format!(
                "reattach the current drives. If they are permanently lost, start with {without}--accept-loss, which discards every \
                 change since these drives were last used"
            ));
        }
        Some(RecoveryRejection::DivergentHistories { epochs }) => {
            advice.insert(0, "each has changes that the other lacks".to_owned());
            advice.extend(epochs.iter().map(|(_, drives)| keep_history(drives, discovery, process)));
        }
        Some(RecoveryRejection::DamagedStructure { drives }) => {
            let name = |drive: &DriveId| {
                let found = discovery.present.iter().find(|(_, identity)| identity.drive == *drive);
                found.map_or_else(|| format!("metadata drive {drive}"), |(path, _)| path.display().to_string())
            };
            advice.push(format!(
                "check the disk of {}, and reattach any drive that is absent. If that does not help, start once with --accept-loss, \
                 which copies all intact entries to a new log",
                drives.iter().map(name).collect::<Vec<_>>().join(", ")
            ));
        }
        Some(RecoveryRejection::Shortened { .. }) => {
            let accept = "continuing would silently drop acknowledged changes. Reattach the current drives, or start with \
                          --accept-loss, which discards those changes";
            advice.extend([accept, REBUILD_ADVICE].map(str::to_owned));
        }
        Some(RecoveryRejection::Hole { .. }) => {
            let truncate = "only if no backup is usable, start with --accept-loss --truncate-log and any --without that you have \
                            given, which discards every change from that group on";
            advice.extend([REBUILD_ADVICE, truncate].map(str::to_owned));
        }
        _ => advice.extend(error.is_unusable().then(|| REBUILD_ADVICE.to_owned())),
    }
    advice
}
