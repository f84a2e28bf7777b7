//! `cairn dev`: a development server in one process with directories as drives or, with `--processes`, a cluster on
//! this machine.

mod args;
pub mod processes;

use std::path::Path;

use cairn_core::entropy::SystemEntropy;
use cairn_node::config::key_files;
use cairn_node::config::node::NodeConfig;
use cairn_node::process::modes::dev::{self, DevOptions};
use cairn_node::process::temporary::{self, Parent, Seed, TemporaryDir};
use cairn_state_machine::rows::lifecycle::Day;

pub use self::args::DevArgs;
use crate::output;

/// Resolves the settings. With `--temp` it also creates the directory, whose guard must outlive the server's threads.
pub fn prepare(args: &mut DevArgs) -> anyhow::Result<(NodeConfig, DevOptions, Option<TemporaryDir>)> {
    let options = DevOptions {
        parent: args.exit_with_parent.map(Parent::watch).transpose()?,
        seed: args.seed.as_deref().map(Seed::scan).transpose()?,
        drives: if args.temp { Some(1) } else { args.drives },
        lifecycle_day: args.lifecycle_day.map(Day::from_seconds).unwrap_or_default(),
        lose_writes_on: args.lose_writes_on.clone(),
        json: args.json,
    };
    // `--temp` ignores environment variables, because they may configure a real installation.
    let ignored = if args.temp { args.settings.ignore_environment() } else { Vec::new() };
    if !ignored.is_empty() {
        output::notice(format_args!("--temp ignores {}: use flags instead", ignored.join(", ")));
    }
    let mut config =
        NodeConfig { state: args.dir.clone(), listen: args.listen, metrics: args.metrics, ..args.settings.resolve()? };
    anyhow::ensure!(
        !args.json || config.access_log.path.as_deref() != Some(Path::new("-")),
        "--json needs standard output for itself: give --access-log a file"
    );
    let dir = args.temp.then(|| TemporaryDir::create(&SystemEntropy)).transpose()?;
    if let Some(dir) = &dir {
        temporary::configure(&mut config, dir)?;
    }
    Ok((config, options, dir))
}

/// Runs until a shutdown signal or a failure.
pub async fn run(args: DevArgs, config: NodeConfig, options: DevOptions) -> anyhow::Result<()> {
    key_files::require_state_outside_drives(&config.state, &[])?;
    // A directory created with `--processes` keeps that mode.
    if let Some(processes) = args.processes.or_else(|| processes::existing_node_count(&config.state)) {
        anyhow::ensure!(
            options.parent.is_none(),
            "{} was created with --processes, which does not support --exit-with-parent",
            config.state.display()
        );
        return processes::run(args, NodeConfig { metrics: None, ..config }, processes).await;
    }
    if let Some(failpoint) = args.panic_at {
        failpoint.arm_panic();
    }
    if let Some(failpoint) = args.crash_at {
        failpoint.arm();
    }
    Box::pin(dev::run(config, options)).await
}
