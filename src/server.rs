//! `cairn server`: one machine, for production. All roles in one process, on the directories that it is given.

pub mod config;
pub mod directories;
pub mod founding;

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

use crate::again::{self, Again, Ended};
use crate::alone::{self, Ending, Place};
use crate::assembly::core::Rooms;
use crate::assembly::root_key::RootKeySources;
use crate::assembly::topology::Absent;
use crate::assembly::{Assembly, Beginning, Parts};
use crate::cli::ServerArgs;
use crate::credentials::Credentials;
use crate::key_files;
use crate::master_keys;
use crate::say;
use crate::server::config::ServerConfig;
use crate::server::directories::{Found, Without};
use crate::tls::TlsConfig;

/// Runs until it is told to end.
pub async fn run(args: ServerArgs) -> anyhow::Result<()> {
    let mut ending = Ending::listen()?;
    let mut config = ServerConfig::settle(&args)?;
    let demanded = Credentials::from_environment()?;
    let master_keys = master_keys::read(config.master_keys.as_deref(), &config.drives)?;
    key_files::require_state_outside_drives(&config.state, &config.drives)?;
    if let Some(tls) = &config.tls {
        key_files::require_outside_drives(&tls.key, &config.drives)?;
    }
    let files = RealFiles::shared();
    // Everything that can be refused is refused before anything is made: first the directories, then the address.
    let mut found = directories::look(&*files, &config.drives, args.form)?;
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
        let slow = alone::print_if_slow();
        let started =
            Assembly::alone(parts.clone(), rooms, beginning, root_key, RepairConfig::default(), gateway.clone()).await;
        drop(slow);
        let assembly = started.map_err(|error| explain(error, &found))?;
        let warnings = warnings(&assembly, &found);
        let failed = match alone::serve(assembly, &mut place, &mut ending, "directories", &warnings).await? {
            Ended::Asked => return Ok(()),
            Ended::Failed(failed) => failed,
        };
        if !again.after(&failed.cause) {
            return Err(failed.cause.into());
        }
        say::aside(format_args!("{}; starting again with the drives that answer", failed.cause));
        config.drives.extend(failed.taken_in);
        found = directories::look(&*parts.files, &config.drives, false)?;
        rooms = again::patiently(|| Rooms::open_server(&parts, &found, &cluster)).await?;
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
