//! The mode of `cairn dev`: a standalone server whose drives are numbered directories below the state directory.

use std::path::{Path, PathBuf};

use cairn_admin_api::format;
use cairn_admin_api::format::shell::quote;
use cairn_core::NodeId;
use cairn_journal::FileSystem;
use cairn_metadata::NodeFailure;
use cairn_oplog::RecoveryRejection;
use cairn_repair::RepairConfig;
use cairn_state_machine::rows::lifecycle::Day;

use crate::config::cluster_file::ClusterFile;
use crate::config::node::{DRIVES_MAX, NodeConfig};
use crate::config::{key_files, master_keys};
use crate::drives::locked::{LockedDrives, retry_while_locked};
use crate::drives::{dev_layout, remembered};
use crate::fault_injection::lost_writes;
use crate::process::Process;
use crate::process::banner::{self, Banner, NodesFileGuard};
use crate::process::main_loop::{self, Components, Mode};
use crate::process::restart::StopReason;
use crate::process::temporary::{Parent, Seed};
use crate::start::NodeRuntime;
use crate::start::evidence::{PreviousRun, StartPolicy};
use crate::start::failure::{StartFailure, StartRefusal};

/// The minimum free space per drive: enough for a journal segment, a log segment and the runs.
const SPACE_PER_DRIVE_MIN: u64 = 128 << 20;

/// Below this much free space per drive, warn that writes will soon be refused.
const SPACE_PER_DRIVE_WARNING: u64 = 1 << 30;

/// The filesystem of the state directory is not suitable for `cairn dev`.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    /// Its free space cannot be queried.
    #[error("{path}: {source}")]
    Directory { path: PathBuf, source: std::io::Error },
    #[error("{path} has {available} free, but {drives} drives need at least {needed} to start")]
    NoSpace { path: PathBuf, available: String, drives: u16, needed: String },
}

#[derive(Debug)]
pub struct DevOptions {
    pub drives: Option<u16>,
    pub lifecycle_day: Day,
    /// For tests: the label of a drive that acknowledges writes without storing them.
    pub lose_writes_on: Option<String>,
    pub seed: Option<Seed>,
    /// The server stops when this process exits.
    pub parent: Option<Parent>,
    /// Prints one line of JSON instead of the banner.
    pub json: bool,
}

/// Runs until a shutdown signal or a failure.
pub async fn run(mut config: NodeConfig, mut options: DevOptions) -> anyhow::Result<()> {
    let dir = config.state.clone();
    config.default_buckets.extend(options.seed.iter().flat_map(Seed::buckets).cloned());
    let mut process = Process::new(config)?;
    process.gateway.seed = options.seed.take();
    process.interrupt.parent = options.parent.take();
    // Validate the directories before anything is created.
    let plan = plan_start(&process, options.drives)?;
    process.open().await?;
    let _nodes_file = NodesFileGuard { state: dir.clone() };
    let warnings = check_space(&*process.env.files, &dir, &plan)?;
    let key_file = master_keys::create_if_missing(&dir, &*process.env.entropy)?;
    process.gateway.config.master_keys = master_keys::read(Some(&key_file), &[])?;
    process.gateway.config.lifecycle_day = options.lifecycle_day;
    let numbered = plan.present.iter().map(|(_, identity)| *identity);
    let identities: Vec<_> = numbered.chain(plan.added.iter().map(|(_, identity)| *identity)).collect();
    let mut dev = Dev {
        cluster: key_files::load_or_create_cluster_file(&dir, identities.iter().copied(), None, &*process.env.entropy)?,
        node: identities.first().map(|drive| drive.node),
        plan,
        has_started: false,
        previous_run: PreviousRun::default(),
        banner: Banner { drives: format!(", below {}", dir.display()), login_link: true, warnings, json: options.json },
        options,
    };
    let Err(failure) = main_loop::run(&mut process, &mut dev).await else { return Ok(()) };
    // Give no recovery advice for a temporary server, because its drive is deleted at exit.
    let Some(node) = dev.node.filter(|_| !process.config.is_temporary) else { return Err(failure.into()) };
    let settings = server_settings(&dir, &dev.plan);
    let may_be_stale = match &failure {
        StartFailure::Store(error) => matches!(error.rejection(), Some(RecoveryRejection::Stale { .. })),
        other => matches!(other, StartFailure::Refused(StartRefusal::MayBeStale { .. })),
    };
    if may_be_stale {
        let error = anyhow::Error::from(failure);
        anyhow::bail!(
            "{error:#}. To override this, start the drives once with `cairn server {settings}` and follow its advice"
        );
    }
    super::wait_if_halted(&mut process, node, Some(&settings), failure).await
}

/// The arguments with which `cairn server` opens the same drives.
fn server_settings(dir: &Path, plan: &dev_layout::Plan) -> String {
    let numbered = (!plan.present.is_empty()).then(|| format!("'{}'/drive-*", dir.display()));
    let added = plan.added.iter().map(|(path, _)| quote(&path.to_string_lossy()));
    let drives: Vec<String> = numbered.into_iter().chain(added).collect();
    format!("{} --state '{}'", drives.join(" "), dir.display())
}

fn plan_start(process: &Process, drives: Option<u16>) -> anyhow::Result<dev_layout::Plan> {
    let files = &*process.env.files;
    let dir = &process.config.state;
    let numbered: Vec<PathBuf> = (1..=DRIVES_MAX as u16).map(|number| dev_layout::path(dir, number)).collect();
    let added =
        remembered::resolve(files, &process.config, &numbered)?.into_iter().filter(|path| !numbered.contains(path));
    let added = added.filter_map(|path| remembered::identity(files, &path).map(|identity| (path, identity)));
    Ok(dev_layout::plan_with_added(files, dir, drives, added.collect())?)
}

struct Dev {
    cluster: ClusterFile,
    /// `None` until a new server has started.
    node: Option<NodeId>,
    plan: dev_layout::Plan,
    has_started: bool,
    previous_run: PreviousRun,
    options: DevOptions,
    banner: Banner,
}

impl Dev {
    async fn plan_restart(&mut self, process: &Process) -> anyhow::Result<()> {
        let Process { config, env, .. } = process;
        // Format nothing in a restart: the user decides whether failed drives are replaced with new directories.
        self.plan = dev_layout::Plan { to_format: Vec::new(), ..plan_start(process, None)? };
        anyhow::ensure!(self.plan.bootstrapped, "all drives below {} are missing", config.state.display());
        retry_while_locked(|| LockedDrives::open_dev(env, &config.state, &self.plan, &self.cluster).map(drop)).await
    }
}

impl Mode for Dev {
    /// Restarts only if the log can have lost its write quorum while all data is still readable, which is possible with two or
    /// four drives. If drives were added, `plan.total` is not the real number, so a restart is tried too.
    fn restarts_after(&self, cause: &NodeFailure, added: &[PathBuf]) -> bool {
        let has_added = !self.plan.added.is_empty() || !added.is_empty();
        matches!(cause, NodeFailure::Log(_)) && (matches!(self.plan.total, 2 | 4) || has_added)
    }

    async fn start_and_serve(
        &mut self,
        process: &mut Process,
    ) -> Result<Option<(Components, StopReason)>, StartFailure> {
        if std::mem::replace(&mut self.has_started, true) {
            self.plan_restart(process).await?;
        }
        let slow = (!self.options.json).then(banner::print_if_slow);
        let runtime = Box::pin(NodeRuntime::start_standalone(
            process.env.clone(),
            LockedDrives::open_dev(&process.env, &process.config.state, &self.plan, &self.cluster)
                .map_err(anyhow::Error::from)?,
            StartPolicy::for_dev(self.plan.bootstrapped, self.previous_run.clone()),
            process.root_key_sources(),
            repair_config(self.options.lifecycle_day),
            process.gateway.config.clone(),
        ))
        .await?;
        drop(slow);
        self.node = Some(runtime.node());
        if let Some(label) = &self.options.lose_writes_on {
            lost_writes::inject(runtime.client(), runtime.drives(), label)?;
        }
        let stopped = Box::pin(banner::serve(process, runtime, &self.banner)).await?;
        if let Some((Components::Full(runtime), _)) = &stopped {
            runtime.update_previous_run(&mut self.previous_run);
        }
        Ok(stopped)
    }
}

/// Shortens the delays, so that re-encoding and lifecycle rules can be observed within seconds.
fn repair_config(lifecycle_day: Day) -> RepairConfig {
    let short = RepairConfig::for_dev();
    RepairConfig {
        critical_reshape_delay: short.critical_reshape_delay,
        reshape_delay: short.reshape_delay,
        recode_interval: short.recode_interval,
        write_duration_max: short.write_duration_max,
        lifecycle_interval: short.lifecycle_interval,
        lifecycle_day,
        ..RepairConfig::default()
    }
}

fn check_space(files: &dyn FileSystem, dir: &Path, plan: &dev_layout::Plan) -> Result<Vec<String>, DevError> {
    let drives = plan.total;
    let space = files.space(dir).map_err(|source| DevError::Directory { path: dir.to_owned(), source })?;
    let needed = |each: u64| each * u64::from(drives);
    // Refuse only a new server. One that already has drives starts however little space is left.
    if !plan.bootstrapped && space.available_bytes < needed(SPACE_PER_DRIVE_MIN) {
        return Err(DevError::NoSpace {
            path: dir.to_owned(),
            available: format::bytes(space.available_bytes),
            drives,
            needed: format::bytes(needed(SPACE_PER_DRIVE_MIN)),
        });
    }
    if space.available_bytes < needed(SPACE_PER_DRIVE_WARNING) {
        return Ok(vec![format!("only {} left on {}", format::bytes(space.available_bytes), dir.display())]);
    }
    Ok(Vec::new())
}
