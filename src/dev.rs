//! `cairn dev`: a development server in one process with directories as drives or, with `--processes`, a cluster on
//! this machine.

mod args;
pub mod processes;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_gateway::GatewayConfig;
use cairn_journal::Files;
use cairn_journal::Shell;
use cairn_journal::files::real::RealFiles;
use cairn_lsm::MemoryOverlays;
use cairn_repair::RepairConfig;
use cairn_state_machine::rows::lifecycle::Day;

pub use args::DevArgs;
use cairn_node::config::credentials::Credentials;
use cairn_node::config::key_files;
use cairn_node::config::master_keys;
use cairn_node::config::tls::TlsConfig;
use cairn_node::drives::dev_layout;
use cairn_node::environment::Parts;
use cairn_node::fault_injection::lost_writes;
use cairn_node::format;
use cairn_node::runtime::Assembly;
use cairn_node::runtime::restart::Ended;
use cairn_node::runtime::root_key::RootKeySources;
use cairn_node::runtime::standalone::{self, Ending, Place};

/// The minimum free space per drive: enough for a journal segment, a log segment and the runs.
const SPACE_PER_DRIVE_MIN: u64 = 128 << 20;

/// Below this much free space per drive, warn that writes will soon be refused.
const SPACE_PER_DRIVE_SMALL: u64 = 1 << 30;

/// The filesystem is not suitable.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    /// Its free space cannot be queried.
    #[error("{path}: {source}")]
    Directory { path: PathBuf, source: std::io::Error },
    /// It has too little free space.
    #[error("{path} has {available} free, but {drives} drives need at least {needed} to start")]
    NoSpace { path: PathBuf, available: String, drives: u16, needed: String },
}

/// Runs until a shutdown signal or a failure.
pub async fn run(args: DevArgs) -> anyhow::Result<()> {
    key_files::require_state_outside_drives(&args.dir, &[])?;
    // A directory created with `--processes` keeps that mode.
    match args.processes.or_else(|| processes::formed_with(&args.dir)) {
        Some(processes) => processes::run(args, processes).await,
        None => one_process(args).await,
    }
}

async fn one_process(args: DevArgs) -> anyhow::Result<()> {
    if let Some(moment) = args.crash_at {
        moment.is_the_end();
    }
    let mut ending = Ending::listen()?;
    let files: Arc<dyn Files> = Arc::new(RealFiles);
    let demanded = Credentials::from_environment()?;
    // Validate the directories and bind the address before anything is created.
    let plan = dev_layout::plan(&*files, &args.dir, args.drives)?;
    let mut place = Place::take(args.listen, args.metrics, &args.dir).await?;
    place.make_directory()?;
    let warnings = check_space(&*files, &args.dir, &plan)?;

    let parts = Parts {
        files,
        overlays: Arc::new(MemoryOverlays),
        index_cache_mib: None,
        clock: SystemClock::start(),
        entropy: SystemEntropy::shared(),
        shell: Shell::Thread,
        log_retention: args.log_retention,
    };
    let tls = args.tls.config()?.as_ref().map(TlsConfig::open).transpose()?;
    let master_keys = master_keys::settle(&args.dir, &*parts.entropy)?;
    let gateway = GatewayConfig {
        signature_v2: !args.no_signature_v2,
        tls,
        lifecycle_day: args.lifecycle_day.map(Day::of_seconds).unwrap_or_default(),
        master_keys: master_keys::read(Some(&master_keys), &[])?,
        ..GatewayConfig::default()
    };
    let repair = repair_config(gateway.lifecycle_day);
    let identities = plan.present.iter().map(|(_, identity)| *identity);
    let cluster = key_files::load_or_create_cluster_file(&args.dir, identities, &*parts.entropy)?;
    let root_key = RootKeySources { demanded, saved: Credentials::saved_in(&args.dir) };
    let slow = standalone::print_if_slow();
    let assembly = Assembly::start(parts, &args.dir, &plan, &cluster, root_key, repair, gateway).await?;
    drop(slow);
    if let Some(label) = &args.lose_writes_on {
        lost_writes::make(assembly.client(), assembly.drives(), label)?;
    }
    let drives = format!("directories below {}", args.dir.display());
    match standalone::serve(assembly, &mut place, &mut ending, &drives, &warnings).await? {
        Ended::Asked => Ok(()),
        // No in-process restart: it would replace failed drives with new directories, which the user should decide.
        Ended::Failed(failed) => Err(failed.cause.into()),
    }
}

/// Shortens the delays, so that re-encoding and lifecycle rules can be observed within seconds.
fn repair_config(lifecycle_day: Day) -> RepairConfig {
    let seconds = RepairConfig::for_dev();
    RepairConfig {
        reshape_exposed_after: seconds.reshape_exposed_after,
        reshape_rest_after: seconds.reshape_rest_after,
        recode_interval: seconds.recode_interval,
        recode_writes_end: seconds.recode_writes_end,
        lifecycle_interval: seconds.lifecycle_interval,
        lifecycle_day,
        ..RepairConfig::default()
    }
}

fn check_space(files: &dyn Files, dir: &Path, plan: &dev_layout::Plan) -> Result<Vec<String>, DevError> {
    let drives = plan.of;
    let space = files.space(dir).map_err(|source| DevError::Directory { path: dir.to_owned(), source })?;
    let needed = |each: u64| each * u64::from(drives);
    // Existing drives start however full they are.
    if !plan.formed && space.available_bytes < needed(SPACE_PER_DRIVE_MIN) {
        return Err(DevError::NoSpace {
            path: dir.to_owned(),
            available: format::bytes(space.available_bytes),
            drives,
            needed: format::bytes(needed(SPACE_PER_DRIVE_MIN)),
        });
    }
    if space.available_bytes < needed(SPACE_PER_DRIVE_SMALL) {
        return Ok(vec![format!("only {} left on {}", format::bytes(space.available_bytes), dir.display())]);
    }
    Ok(Vec::new())
}
