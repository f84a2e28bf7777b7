//! What can be typed about profiles.

use clap::Subcommand;

use crate::cli::AdminArgs;

/// What can be asked of profiles.
#[derive(Debug, Subcommand)]
pub enum ProfileCommand {
    /// List the profiles, and the buckets that have another one than STANDARD.
    #[command(after_help = "Example:\n  cairn profile ls")]
    Ls(AdminArgs),
    /// Add a profile: a storage class that clients may name, and the geometry that it asks for.
    #[command(after_help = "Example:\n  cairn profile add NARROW 2+2")]
    Add {
        /// The storage class: capital letters, digits and underscores.
        class: String,
        /// How many data and parity chunks.
        #[arg(value_name = "K+M")]
        geometry: String,
        /// Do it without asking.
        #[arg(long)]
        yes: bool,
        /// Which server.
        #[command(flatten)]
        server: AdminArgs,
    },
    /// Change what STANDARD asks for. What is there stays as it is until it is coded anew.
    #[command(after_help = "Example:\n  cairn profile set-default 6+3 --yes")]
    SetDefault {
        /// How many data and parity chunks.
        #[arg(value_name = "K+M")]
        geometry: String,
        /// Do it without asking.
        #[arg(long)]
        yes: bool,
        /// Which server.
        #[command(flatten)]
        server: AdminArgs,
    },
    /// Give a bucket a profile, and write anew what it holds while clients go on. Shows what it takes, and asks.
    #[command(
        after_help = "Examples:\n  cairn profile apply photos NARROW\n  cairn profile apply photos STANDARD --yes    # and back"
    )]
    Apply {
        /// The bucket.
        bucket: String,
        /// The storage class.
        class: String,
        /// Do it without asking.
        #[arg(long)]
        yes: bool,
        /// Which server.
        #[command(flatten)]
        server: AdminArgs,
    },
}
