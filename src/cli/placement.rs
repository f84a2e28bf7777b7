//! What can be typed about where data is and how sound it is.

use cairn_loadgen::quantity::parse_size;
use clap::{Args, Subcommand};

use crate::cli::AdminArgs;

/// Which objects are looked at.
#[derive(Debug, Args)]
pub struct UnreadableArgs {
    /// Only those of one bucket.
    #[arg(value_name = "BUCKET")]
    pub bucket: Option<String>,
    /// Which server is asked.
    #[command(flatten)]
    pub server: AdminArgs,
}

/// What can be asked of places.
#[derive(Debug, Subcommand)]
pub enum PlacementCommand {
    /// Explain where the bytes of an object are: version, extents, stripes, and for each chunk its drive, whether it is there, and
    /// where the ring would put it today.
    #[command(
        after_help = "Examples:\n  cairn placement explain photos/2026/summer.jpg\n  cairn placement explain photos/film.mkv --from 1073741824 --json"
    )]
    Explain(ExplainArgs),
}

/// What is explained.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// An object, or the name of an extent.
    #[arg(value_name = "BUCKET/KEY|EXTENT")]
    pub of: String,
    /// Which version of the object [default: the newest].
    #[arg(long, value_name = "ID")]
    pub version: Option<String>,
    /// Begin with this byte of the object: sixteen extents are explained at a time.
    #[arg(long, value_name = "BYTE", default_value_t = 0, hide_default_value = true)]
    pub from: u64,
    /// Which server is asked.
    #[command(flatten)]
    pub server: AdminArgs,
}

/// What can be asked of scrubs.
#[derive(Debug, Subcommand)]
pub enum ScrubCommand {
    /// Say how far each drive's pass is, and what it found.
    #[command(after_help = "Example:\n  cairn scrub status")]
    Status(AdminArgs),
    /// Begin to read everything back now, on one drive or on all. What is found rotten is rebuilt.
    ///
    /// A pass that was under way begins anew. The ones behind it go by their schedule: everything once in two weeks.
    #[command(after_help = "Examples:\n  cairn scrub start\n  cairn scrub start disk-3 --bytes-per-second 200MiB")]
    Start {
        /// A drive's path (in a cluster ADDRESS:PATH) or id [default: all drives].
        #[arg(value_name = "DRIVE")]
        drive: Option<String>,
        /// How much each drive reads in a second.
        #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = parse_size)]
        bytes_per_second: u64,
        /// Which server is asked.
        #[command(flatten)]
        server: AdminArgs,
    },
}
