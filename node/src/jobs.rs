//! Starts the background jobs of each lease.

use std::sync::Arc;

use cairn_backup::OpenExternal;
use cairn_jobs::Runner;
use cairn_migration::{Files, Storage};
use cairn_offsite::{Offsite, OffsiteConfig};
use cairn_repair::daemon::RepairDeps;
use cairn_repair::{RepairConfig, RepairDaemon};

use crate::environment::Environment;

/// Starts repair, and the other jobs that run under its lease.
pub(crate) fn start_repair(
    deps: RepairDeps,
    config: RepairConfig,
    env: &Environment,
    open_external: OpenExternal,
) -> RepairDaemon {
    let daemon = RepairDaemon::start(deps, config);
    let config = OffsiteConfig { interval: env.backup.interval, memory_bytes: env.memory.repair / 2 };
    let offsite = Offsite::new(daemon.context().clone(), open_external, config);
    cairn_offsite::start(daemon.runner(), &offsite);
    cairn_lifecycle::start(daemon.runner(), daemon.context(), offsite);
    cairn_history::start(daemon.runner(), daemon.context());
    daemon
}

/// Starts the jobs that run with the gateway's session.
pub(crate) fn start_transfers(env: &Environment, deps: &cairn_events::Deps, storage: Arc<dyn Storage>) -> Runner {
    let runner = cairn_metadata_jobs::runner(&env.jobs, &deps.client);
    cairn_events::start(&runner, deps);
    cairn_migration::start(&runner, deps, Files::new(env.imports.clone()), storage);
    runner
}
