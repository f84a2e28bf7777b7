//! `cairn server`: one machine, for production. All roles in one process, on the directories that it is given.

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
use crate::drives::discovery::{Found, Without};
use crate::drives::topology::Absent;
use crate::runtime::restart::{self, Again, Ended};
use crate::runtime::root_key::RootKeySources;
use crate::runtime::standalone::{self, Ending, Place};
use crate::runtime::storage::Rooms;
use crate::runtime::{Assembly, Beginning, Parts};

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

/// Runs until it is told to end.
pub async fn run(mut config: ServerConfig, args: ServerOptions) -> anyhow::Result<()> {
    let mut ending = Ending::listen()?;
    let demanded = Credentials::from_environment()?;
    let master_keys = master_keys::read(config.master_keys.as_deref(), &config.drives)?;
    key_files::require_state_outside_drives(&config.state, &config.drives)?;
    if let Some(tls) = &config.tls {
        key_files::require_outside_drives(&tls.key, &config.drives)?;
    }
    let files = RealFiles::shared();
    // Everything that can be refused is refused before anything is made: first the directories, then the address.
    let mut found = crate::drives::discovery::look(&*files, &config.drives, args.form)?;
    let mut place = Place::take(config.listen, config.metrics, &config.state).await?;
    place.make_directory()?;
    let parts = Parts {
        files,
        overlays: Arc::new(MemoryOverlays),
        index_cache_mib: args.index_cache_mib,
        clock: SystemClock::start(),
        entropy: SystemEntropy::shared(),
        shell: Shell::Thread,
        history: config.history,
    };
    let tls = config.tls.as_ref().map(TlsConfig::open).transpose()?;
    let (signature_v2, balancer_patience) = (config.signature_v2, config.balancer_patience);
    let gateway = GatewayConfig { signature_v2, tls, balancer_patience, master_keys, ..GatewayConfig::default() };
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
        console::notice(format_args!("{}; starting again with the drives that answer", failed.cause));
        config.drives.extend(failed.taken_in);
        found = crate::drives::discovery::look(&*parts.files, &config.drives, false)?;
        rooms = restart::patiently(|| Rooms::open_server(&parts, &found, &cluster)).await?;
    }
}

/// What a person should know of the drives that are not here.
fn warnings(assembly: &Assembly, found: &Found) -> Vec<String> {
    let mut warnings: Vec<String> = found.without.iter().map(in_words).collect();
    if let Some(covered) = assembly.metadata().covered() {
        let names = names(&covered.missing);
        warnings.push(match assembly.metadata().status().log.left.iter().find(|left| left.is_full()) {
            Some(full) => format!("{full}; free some space there and start again"),
            None => format!(
                "bring the drives back and start again; or, if they never come back, --without {names} goes on, and loses nothing"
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

/// What a person can do about a start that too few drives are there for.
fn explain(error: anyhow::Error, found: &Found) -> anyhow::Error {
    let missing = error.chain().find_map(|cause| match cause.downcast_ref() {
        Some(OpLogError::Refused { refusal: Refusal::TooManyMissing { missing, .. }, .. }) => Some(missing),
        _ => None,
    });
    let mut advice: Vec<String> = found.without.iter().map(in_words).collect();
    if let Some(missing) = missing {
        advice.push(format!(
            "bring the drives back; or, if they never come back, --without {} --accept-loss goes on with what the others \
             hold: changes that only those drives hold are lost, and so are objects with too many of their chunks there",
            names(missing)
        ));
    }
    if advice.is_empty() { error } else { anyhow::anyhow!("{error:#}; {}", advice.join("; ")) }
}
