//! Starts the background jobs of each lease.

use cairn_jobs::{Jobs, Runner};
use cairn_repair::daemon::RepairDeps;
use cairn_repair::{RepairConfig, RepairDaemon};

/// Starts repair, and the other jobs that run under its lease.
pub(crate) fn start_repair(deps: RepairDeps, config: RepairConfig) -> RepairDaemon {
    let daemon = RepairDaemon::start(deps, config);
    cairn_lifecycle::start(daemon.runner(), daemon.context());
    cairn_history::start(daemon.runner(), daemon.context());
    daemon
}

/// Starts the jobs that run with the gateway's session.
pub(crate) fn start_transfers(jobs: &Jobs, deps: &cairn_events::Deps) -> Runner {
    let runner = cairn_metadata_jobs::runner(jobs, &deps.client);
    cairn_events::start(&runner, deps);
    cairn_migration::start(&runner, deps);
    runner
}
