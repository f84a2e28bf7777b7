//! `cairn server`: runs a standalone server or, with peers, a cluster node.

use std::process::ExitCode;

use cairn_core::DriveId;
use cairn_node::config::host::is_image;
use cairn_node::config::key_files::{NotWritable, require_writable};
use cairn_node::config::node::NodeConfig;
use cairn_node::config::sources::Settings;
use cairn_node::config::takeover;
use cairn_node::drives::user_state;
use cairn_node::process::modes::cluster_node::{self, NodeOptions};
use cairn_node::process::modes::server::{self, ServerOptions};
use cairn_state_machine::STATE_MACHINE_VERSION;
use clap::Args;

#[derive(Debug, Args)]
pub struct ServerArgs {
    /// Standalone: format empty drives although the state directory has a cluster.json. Use it once, and never in a
    /// service definition
    #[arg(long)]
    form: bool,
    /// Start with a new --cluster-secret after the old one and every cluster.json were lost. All access keys must be replaced
    #[arg(long)]
    accept_new_secret: bool,
    /// Standalone: declare these drives permanently lost and start without them. Required if too few drives remain to write the
    /// operation log
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    without: Vec<DriveId>,
    /// Standalone: start even if the operation log is damaged, or has lost its end or entries that only the drives of --without had. This begins a
    /// recovery, which `cairn recover finish` ends
    #[arg(long)]
    accept_loss: bool,
    /// With --accept-loss: if a group of the log is reported as missing, discard all later ones. `cairn recover --scan` usually loses far less
    #[arg(long, requires = "accept_loss")]
    truncate_log: bool,
    /// Fault injection: add this offset to the wall clock
    #[arg(long, hide = true, value_name = "SECONDS", default_value_t = 0)]
    clock_ahead: u64,
    /// For upgrade tests: support only state machine versions up to this one
    #[arg(long, hide = true, value_name = "VERSION", default_value_t = STATE_MACHINE_VERSION,
        value_parser = clap::value_parser!(u8).range(1..=i64::from(STATE_MACHINE_VERSION)))]
    state_machine_version: u8,
    /// Exit when standard input closes, so that a node does not outlive its parent process
    #[arg(long, hide = true)]
    exit_on_stdin_close: bool,
    #[command(flatten)]
    settings: Settings,
}

pub fn run(args: ServerArgs) -> anyhow::Result<ExitCode> {
    let ServerArgs {
        form,
        accept_new_secret,
        without,
        accept_loss,
        truncate_log,
        clock_ahead,
        state_machine_version,
        exit_on_stdin_close,
        settings,
    } = args;
    let mut config = settings.resolve()?;
    config.require_complete()?;
    if !takeover::locate(&mut config, settings.names_state())? && settings.allows_user_state() {
        config.state = user_state::choose(&config.drives, form)?;
    }
    if config.is_cluster_node() {
        anyhow::ensure!(
            without.is_empty(),
            "--without is for a standalone server: a cluster replaces lost drives itself"
        );
        anyhow::ensure!(
            !accept_loss,
            "--accept-loss is for a standalone server: for a cluster, see `cairn recover --help`"
        );
        return run_node(
            config,
            NodeOptions { form, accept_new_secret, clock_ahead, state_machine_version, exit_on_stdin_close },
        );
    }
    let options = ServerOptions { form, accept_new_secret, without, accept_loss, truncate_log, state_machine_version };
    let served = super::serve(&config, server::run(config.clone(), options));
    // In the image, a common cause of failure is a volume that another user owns. A read error does not say how to fix that, so
    // add the remedy.
    served.map_err(|error| {
        let dirs = config.drives.iter().chain([&config.state]).filter(|_| is_image() && !error.is::<NotWritable>());
        match dirs.filter_map(|dir| require_writable(dir).err()).find(NotWritable::is_denied) {
            Some(denied) => anyhow::anyhow!("{error:#}. Also, {denied}"),
            None => error,
        }
    })
}

pub fn run_node(config: NodeConfig, options: NodeOptions) -> anyhow::Result<ExitCode> {
    super::serve(&config.clone(), cluster_node::run(config, options))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{Command, parse};

    #[test]
    fn without_takes_drive_ids() {
        assert!(parse("cairn server a b c --form").is_ok());
        assert!(parse("cairn server a --accept-loss").is_ok());
        let Ok(Command::Server(args)) =
            parse("cairn server a:b --without 00000000000000ab,00000000000000cd --accept-loss")
        else {
            panic!("rejected")
        };
        assert_eq!(args.settings.resolve().unwrap().drives.len(), 2);
        assert_eq!(args.without, [DriveId(0xab), DriveId(0xcd)]);
        assert!(parse("cairn server a --without x").is_err());
    }
}
