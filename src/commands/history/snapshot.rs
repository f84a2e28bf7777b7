//! `cairn snapshot`.

use cairn_admin_api::api::history::{
    BucketRequest, CreateSnapshotRequest, SetHistoryRequest, SettingsChange, SnapshotRequest, SnapshotSchedule,
};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{duration, timestamp};
use cairn_core::WallTime;
use clap::Subcommand;

use super::{MOMENTS, parse_moment, show_or_set};
use crate::connection::ConnectionArgs;
use crate::output::{self, Table};

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Keep a moment of a bucket readable, in constant time
    ///
    /// The bucket needs history; see `cairn bucket history`.
    #[command(
        after_help = "Examples:\n  cairn snapshot add photos before-import\n  cairn snapshot add photos evidence --at 2h --protected"
    )]
    Add {
        /// Bucket name
        bucket: String,
        /// A name of lower-case letters, digits and single hyphens [default: made from the time]
        name: Option<String>,
        #[arg(long, value_name = "MOMENT", value_parser = parse_moment, help = format!("{MOMENTS} [default: now]"))]
        at: Option<String>,
        /// Let only an administrator delete it
        #[arg(long)]
        protected: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// List the snapshots of a bucket, with the names under which S3 clients read them
    #[command(after_help = "Example:\n  cairn snapshot ls photos")]
    Ls {
        /// Bucket name
        bucket: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Delete a snapshot, and release what only it has kept
    #[command(after_help = "Example:\n  cairn snapshot rm photos before-import")]
    Rm {
        /// Bucket name
        bucket: String,
        /// The name of the snapshot
        name: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show or set the schedule of automatic snapshots
    #[command(
        after_help = "Examples:\n  cairn snapshot schedule photos --every 1h --keep 24\n  cairn snapshot schedule photos --off"
    )]
    Schedule {
        /// Bucket name
        bucket: String,
        /// The interval, such as 1h
        #[arg(long, value_name = "DURATION", value_parser = duration::parse, requires = "keep")]
        every: Option<u64>,
        /// How many scheduled snapshots are kept
        #[arg(long, value_name = "N", requires = "every")]
        keep: Option<u32>,
        /// Let only an administrator delete them or change the schedule. It requires an administrator
        #[arg(long, requires = "every")]
        protected: bool,
        /// Remove the schedule
        #[arg(long, conflicts_with = "every")]
        off: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

pub async fn run(command: SnapshotCommand) -> anyhow::Result<()> {
    match command {
        SnapshotCommand::Add { bucket, name, at, protected, connection } => {
            let request = CreateSnapshotRequest { bucket, name, at, protected };
            let snapshot = connection.client()?.call(endpoints::CREATE_SNAPSHOT, &request).await?;
            let text = format!("Created snapshot {}. S3 clients read it as s3://{}\n", snapshot.name, snapshot.alias);
            output::print(connection.json, &snapshot, text)?;
        }
        SnapshotCommand::Ls { bucket, connection } => {
            let snapshots = connection.client()?.call(endpoints::LIST_SNAPSHOTS, &BucketRequest { bucket }).await?;
            let mut table = Table::new(&["SNAPSHOT", "CREATED", "PROTECTED", "ALIAS", "EXPIRES"]);
            for it in &snapshots {
                let protected = if it.protected { "yes" } else { "no" };
                let expires = output::or_dash(it.expires_ms.map(|time| timestamp(WallTime(time))));
                table.row(&[&it.name, &timestamp(WallTime(it.at.time_ms)), protected, &it.alias, &expires]);
            }
            output::print(connection.json, &snapshots, table.render_or("there are no snapshots"))?;
        }
        SnapshotCommand::Rm { bucket, name, connection } => {
            let text = format!("Deleted snapshot {name}.\n");
            let request = SnapshotRequest { bucket, name };
            output::print(
                connection.json,
                &connection.client()?.call(endpoints::DELETE_SNAPSHOT, &request).await?,
                text,
            )?;
        }
        SnapshotCommand::Schedule { bucket, every, keep, protected, off, connection } => {
            let schedule =
                every.zip(keep).map(|(every_seconds, keep)| SnapshotSchedule { every_seconds, keep, protected });
            let schedule = (off || schedule.is_some()).then_some(schedule);
            let settings = SettingsChange { schedule, ..SettingsChange::default() };
            show_or_set(&connection, SetHistoryRequest { bucket, settings, feed_seconds: None }).await?;
        }
    }
    Ok(())
}
