//! What can be typed to say how much a bucket may hold.

use cairn_loadgen::quantity::parse_size;
use clap::Args;

use crate::cli::AdminArgs;

/// How much a bucket may hold.
#[derive(Debug, Args)]
pub struct QuotaArgs {
    /// Its name.
    pub bucket: String,
    /// The sizes of all versions, and of parts of uploads under way: 500GiB, 10TiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub bytes: Option<u64>,
    /// How many versions, delete markers, uploads in progress and parts [default with --bytes: one for each 512 bytes, at least 20000].
    #[arg(long, value_name = "N")]
    pub objects: Option<u64>,
    /// As much as there is room for.
    #[arg(long, conflicts_with_all = ["bytes", "objects"])]
    pub none: bool,
    /// Which server is asked.
    #[command(flatten)]
    pub server: AdminArgs,
}

/// How many buckets a user may own.
#[derive(Debug, Args)]
pub struct BucketLimitArgs {
    /// The user's access key [default: all users without a limit of their own].
    #[arg(long, value_name = "ACCESS_KEY")]
    pub user: Option<String>,
    /// Set the limit.
    #[arg(long, value_name = "N")]
    pub max: Option<u64>,
    /// Remove the limit that was set, so that the default applies.
    #[arg(long, conflicts_with = "max")]
    pub reset: bool,
    /// The server to contact.
    #[command(flatten)]
    pub server: AdminArgs,
}
