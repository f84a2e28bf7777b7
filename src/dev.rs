//! `cairn dev`: one process, all roles, directories as drives; or, with `--processes`, a cluster on this machine.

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
use cairn_node::environment::Parts;
use cairn_node::format;
use cairn_node::runtime::Assembly;
use cairn_node::runtime::restart::Ended;
use cairn_node::runtime::root_key::RootKeySources;
use cairn_node::runtime::standalone::{self, Ending, Place};

/// Below this a filesystem is too small to start on: each drive needs room for a segment of its journal, of the log, and
/// for runs.
const SPACE_PER_DRIVE_MIN: u64 = 128 << 20;

/// Below this a warning is due: it will not be long until writes are refused.
const SPACE_PER_DRIVE_SMALL: u64 = 1 << 30;

/// Why a server cannot be started, beside what its parts say.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    /// The directory cannot be asked for its space.
    #[error("{path}: {source}")]
    Directory {
        /// Which directory.
        path: PathBuf,
        /// Why not.
        source: std::io::Error,
    },
    /// There is no room to begin with.
    #[error("{path} has {available} left, and {drives} drives need at least {needed} to start")]
    NoSpace {
        /// Where.
        path: PathBuf,
        /// What there is.
        available: String,
        /// For how many drives.
        drives: u16,
        /// What they need.
        needed: String,
    },
}

/// Runs until it is told to end.
pub async fn run(args: DevArgs) -> anyhow::Result<()> {
    key_files::require_state_outside_drives(&args.dir, &[])?;
    // A directory that was made for several processes goes on as that.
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
    // Everything that can be refused is refused before anything is made: first the directories, then the address.
    let plan = cairn_node::drives::dev_layout::plan(&*files, &args.dir, args.drives)?;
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
        history: args.history,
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
        cairn_node::fault_injection::lost_writes::make(&assembly, label)?;
    }
    let drives = format!("directories below {}", args.dir.display());
    match standalone::serve(assembly, &mut place, &mut ending, &drives, &warnings).await? {
        Ended::Asked => Ok(()),
        // Another start would take fresh directories for lost ones: whoever watches decides about that.
        Ended::Failed(failed) => Err(failed.cause.into()),
    }
}

/// Somebody watches: data that no longer fits the drives is coded anew after seconds, not hours.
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

fn check_space(
    files: &dyn Files,
    dir: &Path,
    plan: &cairn_node::drives::dev_layout::Plan,
) -> Result<Vec<String>, DevError> {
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
