//! `cairn dev`: a development server in one process with directories as drives or, with `--processes`, a cluster on
//! this machine.

mod args;
pub mod processes;

use std::path::{Path, PathBuf};

use cairn_gateway::GatewayConfig;
use cairn_journal::FileSystem;
use cairn_repair::RepairConfig;
use cairn_state_machine::rows::lifecycle::Day;

pub use args::DevArgs;
use cairn_admin_api::format;
use cairn_node::config::credentials::Credentials;
use cairn_node::config::key_files;
use cairn_node::config::master_keys;
use cairn_node::config::node::NodeConfig;
use cairn_node::config::tls::TlsConfig;
use cairn_node::drives::dev_layout;
use cairn_node::environment::Environment;
use cairn_node::fault_injection::lost_writes;
use cairn_node::runtime::NodeRuntime;
use cairn_node::runtime::halted::Standby;
use cairn_node::runtime::restart::StopReason;
use cairn_node::runtime::root_key::RootKeySources;
use cairn_node::runtime::standalone::{self, Endpoints, ShutdownSignal};
use cairn_node::runtime::startup_setup;

/// The minimum free space per drive: enough for a journal segment, a log segment and the runs.
const SPACE_PER_DRIVE_MIN: u64 = 128 << 20;

/// Below this much free space per drive, warn that writes will soon be refused.
const SPACE_PER_DRIVE_WARNING: u64 = 1 << 30;

/// The filesystem is not suitable.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    /// Its free space cannot be queried.
    #[error("{path}: {source}")]
    Directory { path: PathBuf, source: std::io::Error },
    #[error("{path} has {available} free, but {drives} drives need at least {needed} to start")]
    NoSpace { path: PathBuf, available: String, drives: u16, needed: String },
}

/// Runs until a shutdown signal or a failure.
pub async fn run(args: DevArgs, config: NodeConfig) -> anyhow::Result<()> {
    key_files::require_state_outside_drives(&args.dir, &[])?;
    // A directory created with `--processes` keeps that mode.
    match args.processes.or_else(|| processes::existing_node_count(&args.dir)) {
        Some(processes) => processes::run(args, config, processes).await,
        None => Box::pin(run_single_process(args, config)).await,
    }
}

async fn run_single_process(args: DevArgs, config: NodeConfig) -> anyhow::Result<()> {
    if let Some(failpoint) = args.panic_at {
        failpoint.arm_panic();
    }
    if let Some(failpoint) = args.crash_at {
        failpoint.arm();
    }
    let mut signals = ShutdownSignal::install()?;
    let env = Environment { state_dir: Some(args.dir.clone()), ..Environment::real(&config)? };
    let env_root_key = config.root_key()?;
    let mut setup = startup_setup::load(&config)?;
    let traces = config.otlp.start()?;
    // Validate the directories and bind the address before anything is created.
    let plan = dev_layout::plan(&*env.files, &args.dir, args.drives)?;
    let mut endpoints = Endpoints::bind(args.listen, args.metrics, &config.console, &args.dir).await?;
    endpoints.prints_login_link = true;
    endpoints.create_state_dir()?;
    let warnings = check_space(&*env.files, &args.dir, &plan)?;

    let tls = config.tls.as_ref().map(TlsConfig::open).transpose()?;
    let master_keys = master_keys::create_if_missing(&args.dir, &*env.entropy)?;
    let gateway = GatewayConfig {
        console: endpoints.console.as_ref().map(|console| console.public_address(tls.is_some())),
        tls,
        lifecycle_day: args.lifecycle_day.map(Day::from_seconds).unwrap_or_default(),
        master_keys: master_keys::read(Some(&master_keys), &[])?,
        ..config.gateway()
    };
    let access_log = config.access_log.open()?;
    let gateway = config.access_log.apply(access_log.as_ref(), gateway);
    let gateway = GatewayConfig { sampler: traces.as_ref().map(|traces| traces.sampler()), ..gateway };
    let repair = repair_config(gateway.lifecycle_day);
    let identities = plan.present.iter().map(|(_, identity)| *identity);
    let cluster = key_files::load_or_create_cluster_file(&args.dir, identities, None, &*env.entropy)?;
    let root_key =
        RootKeySources { from_env: env_root_key, saved: Credentials::saved_in(&args.dir), ..RootKeySources::default() };
    let tls = gateway.tls.clone();
    let settings = format!("'{0}'/drive-* --state '{0}'", args.dir.display());
    let standby = |node| Standby { node, tls, settings: Some(settings) };
    let slow = standalone::print_if_slow();
    let started = NodeRuntime::start_dev(env, &args.dir, &plan, &cluster, root_key, repair, gateway).await;
    drop(slow);
    let runtime = match (started, plan.present.first()) {
        (Err(error), Some((_, drive))) => return standby(drive.node).hold(error, &endpoints, &mut signals).await,
        (started, _) => started?,
    };
    let standby = standby(runtime.node());
    if let Some(label) = &args.lose_writes_on {
        lost_writes::inject(runtime.client(), runtime.drives(), label)?;
    }
    let drives = format!(", below {}", args.dir.display());
    let error = match standalone::serve(runtime, &mut endpoints, &mut signals, &mut setup, &drives, &warnings).await {
        Ok(StopReason::Signal) => return Ok(()),
        // No in-process restart: it would replace failed drives with new directories, which the user should decide.
        Ok(StopReason::Failed(failed)) => failed.cause.into(),
        Err(error) => error,
    };
    standby.hold(error, &endpoints, &mut signals).await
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
    // Existing drives start however full they are.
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
