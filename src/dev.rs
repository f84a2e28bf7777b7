//! `cairn dev`: a development server in one process with directories as drives or, with `--processes`, a cluster on
//! this machine.

mod args;
pub mod processes;

use cairn_state_machine::rows::lifecycle::Day;

pub use args::DevArgs;
use cairn_node::config::key_files;
use cairn_node::config::node::NodeConfig;
use cairn_node::runtime::dev_process::{self, DevOptions};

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
    let config = NodeConfig { state: args.dir, listen: Some(args.listen), metrics: args.metrics, ..config };
    let options = DevOptions {
        drives: args.drives,
        lifecycle_day: args.lifecycle_day.map(Day::from_seconds).unwrap_or_default(),
        lose_writes_on: args.lose_writes_on,
    };
    Box::pin(dev_process::run(config, options)).await
}
