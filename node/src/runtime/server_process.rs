//! The main loop of `cairn server`: a standalone server with all roles in one process.

use std::num::NonZeroU16;
use std::sync::Arc;

use cairn_core::DriveId;
use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_gateway::GatewayConfig;
use cairn_journal::Shell;
use cairn_journal::files::real::RealFiles;
use cairn_lsm::MemoryOverlays;
use cairn_oplog::{OpLogError, Orders, Refusal};
use cairn_repair::RepairConfig;

use crate::config::credentials::Credentials;
use crate::config::key_files;
use crate::config::master_keys;
use crate::config::server::ServerConfig;
use crate::config::tls::TlsConfig;
use crate::console;
use crate::drives::discovery::{self, Found, Without};
use crate::drives::locked::Rooms;
use crate::drives::topology::Absent;
use crate::drives::topology::Beginning;
use crate::environment::Parts;
use crate::runtime::Assembly;
use crate::runtime::restart::{self, Again, Ended};
use crate::runtime::root_key::RootKeySources;
use crate::runtime::standalone::{self, Ending, Place};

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
    let mut ending = Ending::listen()?;
    let demanded = Credentials::from_environment()?;
    let master_keys = master_keys::read(config.master_keys.as_deref(), &config.drives)?;
    key_files::require_state_outside_drives(&config.state, &config.drives)?;
    if let Some(tls) = &config.tls {
        key_files::require_outside_drives(&tls.key, &config.drives)?;
    }
    let files = RealFiles::shared();
    // Validate the directories and bind the address before anything is created.
    let mut found = discovery::look(&*files, &config.drives, args.form)?;
    let mut place = Place::take(config.listen, config.metrics, &config.state).await?;
    place.make_directory()?;
    let parts = Parts {
        files,
        overlays: Arc::new(MemoryOverlays),
        index_cache_mib: args.index_cache_mib,
        clock: SystemClock::start(),
        entropy: SystemEntropy::shared(),
        shell: Shell::Thread,
        log_retention: config.log_retention,
    };
    let tls = config.tls.as_ref().map(TlsConfig::open).transpose()?;
    let (signature_v2, drain_delay) = (config.signature_v2, config.drain_delay);
    let gateway = GatewayConfig { signature_v2, tls, drain_delay, master_keys, ..GatewayConfig::default() };
    let mut orders =
        Orders { given_up: args.without.iter().copied().collect(), accept_loss: args.accept_loss, ..Orders::default() };
    let identities = found.present.iter().map(|(_, identity)| *identity);
    let cluster = key_files::load_or_create_cluster_file(&config.state, identities, &*parts.entropy)?;
    let mut rooms = Rooms::open_server(&parts, &found, &cluster)?;
    let mut again = Again::default();
    loop {
        let beginning =
            Beginning { formed: found.formed, absent: Absent::GoneWithout, orders: std::mem::take(&mut orders) };
        let root_key = RootKeySources { demanded: demanded.clone(), saved: Credentials::saved_in(&config.state) };
        let slow = standalone::print_if_slow();
        let started =
            Assembly::alone(parts.clone(), rooms, beginning, root_key, RepairConfig::default(), gateway.clone()).await;
        drop(slow);
        let assembly = started.map_err(|error| explain(error, &found))?;
        let warnings = warnings(&assembly, &found);
        let failed = match standalone::serve(assembly, &mut place, &mut ending, "directories", &warnings).await? {
            Ended::Asked => return Ok(()),
            Ended::Failed(failed) => failed,
        };
        if !again.after(&failed.cause) {
            return Err(failed.cause.into());
        }
        console::notice(format_args!("{}; restarting with the working drives", failed.cause));
        config.drives.extend(failed.taken_in);
        found = discovery::look(&*parts.files, &config.drives, false)?;
        rooms = restart::patiently(|| Rooms::open_server(&parts, &found, &cluster)).await?;
    }
}

/// Warnings about missing drives, with their remedies.
fn warnings(assembly: &Assembly, found: &Found) -> Vec<String> {
    let mut warnings: Vec<String> = found.without.iter().map(in_words).collect();
    if let Some(covered) = assembly.metadata().covered() {
        let names = names(&covered.missing);
        warnings.push(match assembly.metadata().status().log.left.iter().find(|left| left.is_full()) {
            Some(full) => format!("{full}; free some space there and start again"),
            None => format!(
                "restore the drives and start again. If they are permanently lost, start with --without \
                 {names}; no data is lost by that"
            ),
        });
    }
    warnings
}

fn in_words(without: &Without) -> String {
    format!("{} {}", without.path.display(), without.why)
}

fn names(drives: &[DriveId]) -> String {
    drives.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Adds remedies to a startup error caused by missing drives.
fn explain(error: anyhow::Error, found: &Found) -> anyhow::Error {
    let missing = error.chain().find_map(|cause| match cause.downcast_ref() {
        Some(OpLogError::Refused { refusal: Refusal::TooManyMissing { missing, .. }, .. }) => Some(missing),
        _ => None,
    });
    let mut advice: Vec<String> = found.without.iter().map(in_words).collect();
    if let Some(missing) = missing {
        advice.push(format!(
            "restore the drives. If they are permanently lost, start with --without {} --accept-loss; this \
             discards the changes that only those drives hold, and the objects with too many chunks on them",
            names(missing)
        ));
    }
    if advice.is_empty() { error } else { anyhow::anyhow!("{error:#}; {}", advice.join("; ")) }
}
