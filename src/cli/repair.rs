//! What can be ordered of repair.

use cairn_loadgen::quantity::parse_size;
use clap::{Args, Subcommand};

use crate::cli::AdminArgs;

/// What can be asked and ordered of repair.
#[derive(Debug, Subcommand)]
pub enum RepairCommand {
    /// Say what is being repaired or moved: what is done, what is left, how fast it goes and when it will be done, or why it waits.
    #[command(after_help = "Examples:\n  cairn repair status\n  cairn repair status --json")]
    Status(AdminArgs),
    /// Move nothing until somebody says `resume`.
    ///
    /// What is less safe than promised stays so meanwhile. Deleted data is still taken off the drives. Holds across restarts.
    #[command(after_help = "Example:\n  cairn repair pause")]
    Pause(AdminArgs),
    /// Go on.
    #[command(after_help = "Example:\n  cairn repair resume")]
    Resume(AdminArgs),
    /// Say how fast data may be moved. What is not said stays as it is. Holds across restarts.
    ///
    /// By itself repair gives way to clients when they wait much longer than usual; what survives no further loss is rebuilt at 64 MiB
    /// a second at least. A bound that is given here holds for everything.
    #[command(
        after_help = "Examples:\n  cairn repair throttle --bytes-per-second 100MiB\n  cairn repair throttle --bytes-per-second none --automatic off    # as fast as it goes"
    )]
    Throttle(ThrottleArgs),
    /// Look at everything now, and not only when it is time to.
    #[command(after_help = "Example:\n  cairn repair run && cairn repair status")]
    Run(AdminArgs),
    /// List or purge chunks that were written after a point to which the metadata was rolled back.
    #[command(subcommand, after_help = "Examples:\n  cairn repair quarantine ls\n  cairn repair quarantine purge")]
    Quarantine(QuarantineCommand),
}

/// Commands for the quarantine.
#[derive(Debug, Subcommand)]
pub enum QuarantineCommand {
    /// List the quarantined chunks by the session that wrote them, as of the last census.
    #[command(after_help = "Examples:\n  cairn repair quarantine ls\n  cairn repair quarantine ls --json")]
    Ls(AdminArgs),
    /// Delete the quarantined chunks for good. Lists them first and asks for confirmation.
    ///
    /// Do this only when no newer copy of the metadata will be restored. Sessions and later writes that are not in the list stay quarantined.
    #[command(
        after_help = "Examples:\n  cairn repair quarantine purge\n  cairn repair quarantine purge --yes --json --token TOKEN    # for scripts"
    )]
    Purge {
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
        /// Purge only if the quarantine is still what `ls --json` listed with this token.
        #[arg(long)]
        token: Option<String>,
        /// The server to contact.
        #[command(flatten)]
        server: AdminArgs,
    },
}

/// What can be asked and ordered of where data is.
#[derive(Debug, Subcommand)]
pub enum RebalanceCommand {
    /// Show what would move: after a drive was added, about its share of the data.
    #[command(after_help = "Examples:\n  cairn rebalance plan\n  cairn rebalance plan --json")]
    Plan(AdminArgs),
    /// Move data to where the ring would put it, once, until all of it is there. Shows the plan first, and asks.
    ///
    /// Goes on across restarts, gives way to clients and to everything that makes data safer, and fills no drive beyond its reserve.
    #[command(
        after_help = "Examples:\n  cairn rebalance apply --wait\n  cairn rebalance apply --yes --json    # for scripts"
    )]
    Apply {
        /// Do what the plan says without a question: for scripts.
        #[arg(long)]
        yes: bool,
        /// Wait until all of it is there, or somebody stops it.
        #[arg(long)]
        wait: bool,
        /// Which server is asked.
        #[command(flatten)]
        server: AdminArgs,
    },
    /// Leave what has not moved where it is.
    #[command(after_help = "Example:\n  cairn rebalance stop")]
    Stop(AdminArgs),
}

/// How fast data may be moved.
#[derive(Debug, Args)]
pub struct ThrottleArgs {
    /// The most bytes that are moved in a second, such as 100MiB, or none.
    #[arg(long, value_name = "SIZE|none", value_parser = parse_bound, required_unless_present = "automatic")]
    pub bytes_per_second: Option<Bound>,
    /// Whether clients are given way to.
    #[arg(long, value_name = "on|off", value_parser = parse_switch)]
    pub automatic: Option<bool>,
    /// Which server is asked.
    #[command(flatten)]
    pub server: AdminArgs,
}

/// A bound, or none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bound(pub Option<u64>);

fn parse_bound(text: &str) -> Result<Bound, String> {
    match text {
        "none" => Ok(Bound(None)),
        _ => match parse_size(text)? {
            0 => Err("nothing in a second is a pause: cairn repair pause".to_owned()),
            size => Ok(Bound(Some(size))),
        },
    }
}

fn parse_switch(text: &str) -> Result<bool, String> {
    match text {
        "on" => Ok(true),
        "off" => Ok(false),
        _ => Err("on or off".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command};

    #[test]
    fn a_throttle_says_something() {
        let asked = |line: &str| match Cli::try_parse_from(line.split(' ')).map_err(|error| error.to_string())?.command
        {
            Command::Repair(RepairCommand::Throttle(args)) => Ok((args.bytes_per_second, args.automatic)),
            other => Err(format!("{other:?}")),
        };
        let throttle = "cairn repair throttle --bytes-per-second";
        assert_eq!(asked(&format!("{throttle} 1MiB")), Ok((Some(Bound(Some(1 << 20))), None)));
        assert_eq!(asked(&format!("{throttle} none --automatic off")), Ok((Some(Bound(None)), Some(false))));
        for wrong in ["cairn repair throttle", &format!("{throttle} 0"), "cairn repair throttle --automatic perhaps"] {
            assert!(asked(wrong).is_err(), "{wrong}");
        }
    }
}
