//! `cairn drive`: lists, adds, replaces, clears, classifies, drains, abandons and identifies drives.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use cairn_admin_api::api::drive::{
    AddDriveRequest, AddedDrive, Drive, DriveLocation, DriveReport, DriveRequest, EngineStats, IdentifyRequest,
    SetDriveClassRequest,
};
use cairn_admin_api::api::node::Node;
use cairn_admin_api::client::Client;
use cairn_admin_api::format::{bytes, counted_phrase};
use cairn_admin_api::{Empty, endpoints};
use cairn_core::clock::SystemClock;
use clap::Subcommand;
use serde::Serialize;

use super::drain::{self, DrainArgs};
use super::profile::standard::{self, Offer, OfferArgs};
use crate::connection::{ConnectionArgs, across_restart};
use crate::output::cluster::{drive_table, print_no_quorum};
use crate::output::{self, Table, Text, or_dash};

#[derive(Debug, Subcommand)]
pub enum DriveCommand {
    /// List drives with their state, usage, latency and scrub progress
    ///
    /// DATA: chunks in use. GARBAGE: deleted chunks that await garbage collection. LIVE: all chunks on the disk, with headers and
    /// padding. DEAD: unused space that cannot be reclaimed yet. READ, WRITE and CHECKSUM count the errors since `cairn drive clear`.
    ///
    /// Exit code: 0 on success, 3 if there is no quorum and the list may be stale, 1 if no node responds.
    #[command(after_help = "Example:\n  cairn drive ls")]
    Ls(ConnectionArgs),
    /// Add a drive to a running server or node
    ///
    /// The server remembers the drive, so its settings need not change. If the drives now allow a better geometry, shows its
    /// effect and asks whether to make it the default and re-encode the data. Without a terminal, only --yes does that.
    ///
    /// A directory that is listed in the node's --metadata-drives becomes a metadata drive. Any other becomes a data drive.
    #[command(
        after_help = "Examples:\n  cairn drive add /srv/disk-2\n  cairn drive add /srv/disk-3 --yes    # also change to the better geometry\n  cairn drive add /srv/disk-7 --node 10.0.0.4:7000"
    )]
    Add {
        /// An existing, empty directory on the new disk
        new: PathBuf,
        /// The node that has the directory: its name, one of its addresses, its id or a prefix of its id [default: the node that
        /// receives the command]
        #[arg(long)]
        node: Option<String>,
        #[command(flatten)]
        offer: OfferArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Replace a drive that has failed or has errors
    ///
    /// Send this command to the node that has the new disk, or name that node with --node. If the old drive
    /// still works, or has the only copy of some data, it is drained, and must stay attached meanwhile. Otherwise it is declared lost,
    /// and its data is rebuilt.
    #[command(
        after_help = "Examples:\n  cairn drive replace disk-3 /srv/disk-7 --dir /var/lib/cairn\n  cairn drive replace disk-a /srv/disk-c --node 10.0.0.1:7000    # a cluster node"
    )]
    Replace {
        /// The old drive: its path (NODE:PATH in a cluster), a unique suffix of the path, or its id
        old: String,
        /// An existing, empty directory on the new disk
        new: PathBuf,
        /// The node that has the directory: its name, one of its addresses, its id or a prefix of its id [default: the node that
        /// receives the command]
        #[arg(long)]
        node: Option<String>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Move all data off a drive so that it can be removed
    ///
    /// Shows the plan and asks for confirmation. Reads and writes continue, and redundancy is not reduced. Fails if too few drives
    /// or too little space would remain.
    ///
    /// Exit code: 0 on success, 1 if nothing was changed.
    #[command(
        after_help = "Examples:\n  cairn drive drain disk-3 --wait\n  cairn drive drain disk-3 --undo\n  cairn drive drain disk-3 --yes --json    # for scripts"
    )]
    Drain {
        /// The drive: its path (NODE:PATH in a cluster), a unique suffix of the path, or its id
        drive: String,
        #[command(flatten)]
        args: DrainArgs,
    },
    /// Reset a drive's error counts, and take it back if it has failed
    ///
    /// Use it once the cause, such as a bad cable, is gone. To take a drive back, its node opens all its drives again, and new
    /// requests wait meanwhile. Damaged data stays listed until it is repaired or deleted.
    #[command(after_help = "Example:\n  cairn drive clear /srv/disk-3")]
    Clear {
        /// The drive: its path (NODE:PATH in a cluster), a unique suffix of the path, or its id
        drive: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Remove a drained or lost drive that has only parts of unreadable objects left
    ///
    /// Lists the unreadable objects and asks for confirmation. The drive can never return. Fails if anything on it can still be moved.
    #[command(after_help = "Example:\n  cairn drive abandon /srv/disk-3")]
    Abandon {
        /// The drive: its path (NODE:PATH in a cluster), a unique suffix of the path, or its id
        drive: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Assign a class, such as flash or hdd, to drives
    ///
    /// A profile with that drive class uses only these drives (see `cairn profile add`). Existing data stays until you run
    /// `cairn rebalance apply`.
    #[command(
        after_help = "Examples:\n  cairn drive set-class hdd disk-4 disk-5 disk-6\n  cairn drive set-class \"\" disk-4    # no class"
    )]
    SetClass {
        /// Drive class name (lowercase letters, digits and hyphens)
        class: String,
        /// The drives: each by its path (NODE:PATH in a cluster), a unique suffix of the path, or its id
        #[arg(required = true)]
        drives: Vec<String>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show a drive's filesystem, device, model and serial number
    #[command(after_help = "Example:\n  cairn drive identify /srv/disk-3")]
    Identify {
        /// The drive: its path (NODE:PATH in a cluster), a unique suffix of the path, or its id
        drive: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

/// The JSON output of `cairn drive add`.
#[derive(Serialize)]
struct Addition {
    #[serde(flatten)]
    drive: AddedDrive,
    #[serde(flatten)]
    offer: Offer,
}

pub async fn run(command: DriveCommand) -> anyhow::Result<ExitCode> {
    match command {
        DriveCommand::Ls(args) => match args.client()?.call(endpoints::GET_STATUS, &Empty {}).await {
            Ok(status) => output::print(args.json, &status.drives, render_list(&status.drives, &status.nodes))?,
            Err(error) => {
                return print_no_quorum(args.json, error, |report| render_list(&report.drives, &report.nodes));
            }
        },
        DriveCommand::Add { new, node, offer, connection } => {
            let drive = add(&connection, &new, None, node).await?;
            if !connection.json {
                output::println(render_added(&drive).trim_end());
            }
            let offer = standard::offer(&connection.client()?, &offer, connection.json).await;
            let offer = offer.with_context(|| format!("after adding {}", drive.label))?;
            output::print(connection.json, &Addition { drive, offer }, String::new())?;
        }
        DriveCommand::Replace { old, new, node, connection } => {
            let drive = add(&connection, &new, Some(old), node).await?;
            output::print(connection.json, &drive, render_added(&drive))?;
        }
        DriveCommand::Drain { drive, args } => drain::run(drive, args, drain::Scope::Drive).await?,
        DriveCommand::Clear { drive, connection } => {
            let cleared = connection.client()?.call(endpoints::CLEAR_DRIVE, &DriveRequest { drive }).await?;
            let outlook = if cleared.reopening {
                "; it returns to service if it works, which `cairn drive ls` shows"
            } else {
                ""
            };
            output::print(connection.json, &cleared, format!("cleared the errors of {}{outlook}\n", cleared.label))?;
        }
        DriveCommand::Abandon { drive, yes, connection } => drain::abandon(drive, yes, &connection).await?,
        DriveCommand::SetClass { class, drives, connection } => {
            let name = if class.is_empty() { "no class".to_owned() } else { format!("the class {class}") };
            let text = format!("{} {name}\n", counted_phrase(drives.len() as u64, "drive now has", "drives now have"));
            let profiles =
                connection.client()?.call(endpoints::SET_DRIVE_CLASS, &SetDriveClassRequest { drives, class }).await?;
            output::print(connection.json, &profiles, text + &super::profile::problems(&profiles))?;
        }
        DriveCommand::Identify { drive, connection } => {
            let reports =
                connection.client()?.call(endpoints::IDENTIFY_DRIVE, &IdentifyRequest { drive: drive.clone() }).await?;
            match (reports.drives.first(), reports.unreachable.first_key_value()) {
                (Some(report), _) => output::print(connection.json, report, render_location(report))?,
                (None, Some((node, error))) => anyhow::bail!("the drive's node {node} is unreachable: {error}"),
                (None, None) => anyhow::bail!(
                    "no node has drive {drive} open. If its disk has failed, `findmnt --target PATH` on its machine shows the \
                     device, and `lsblk -o NAME,SERIAL` the serial number"
                ),
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Adds a drive. Its path is meaningful on only one node, so unless `node` names that node, the request never fails over.
async fn add(
    connection: &ConnectionArgs,
    path: &Path,
    replaces: Option<String>,
    node: Option<String>,
) -> anyhow::Result<AddedDrive> {
    // Make a local path absolute, because the server has a different working directory.
    let path = if node.is_some() { path.to_owned() } else { std::path::absolute(path)? };
    let mut targets = connection.targets()?;
    // With `node`, any node that responds will forward the request.
    if node.is_none() {
        anyhow::ensure!(
            connection.local_targets()?.len() == 1,
            "several nodes run on this machine: select one with --node or --endpoint (see `cairn node ls`)"
        );
        targets.truncate(1);
    }
    let request = AddDriveRequest { path, replaces, node };
    let client = Client::new(targets, SystemClock::start());
    Ok(across_restart(|| client.call(endpoints::ADD_DRIVE, &request)).await?)
}

fn render_added(added: &AddedDrive) -> String {
    let mut text = Text::default();
    let replaced = added.replaced.as_ref().map_or_else(String::new, |old| format!(" and replaces {old}"));
    text.line(format!("{} is drive {}{replaced}", added.label, added.drive));
    if added.replaced.is_some() {
        text.line(super::pasteable::with_connection(
            "  The data is copied or rebuilt in the background: `cairn status` shows the progress",
        ));
    }
    for note in &added.notes {
        text.line(format!("  {note}"));
    }
    text.into()
}

/// The drive table, followed by the metadata drives and by engine statistics for the drives of the reporting node.
fn render_list(drives: &[Drive], nodes: &[Node]) -> String {
    let local: Vec<_> = drives.iter().filter_map(|drive| Some((drive, drive.engine.as_ref()?))).collect();
    let mut text = Text::default();
    text.append(&drive_table(drives));
    add_metadata_drives(&mut text, nodes);
    if local.is_empty() {
        return text.into();
    }
    let mut table = Table::new(&["DRIVE", "LIVE", "PREALLOCATED", "DEAD", "PUT p50/p99", "GET p50/p99", "SCRUB"]);
    for (drive, engine) in &local {
        table.row(&[
            &drive.label,
            &bytes(engine.live_bytes),
            &bytes(engine.free_bytes),
            &bytes(engine.dead_bytes),
            &latency(engine, "put"),
            &latency(engine, "get"),
            &scrub_progress(engine),
        ]);
    }
    text.line("");
    text.append(&table.align_right(1..=5).render());
    for (drive, engine) in local {
        for warning in &engine.filesystem_warnings {
            text.line(format!("The filesystem of {}: {warning}", drive.label));
        }
    }
    text.into()
}

fn add_metadata_drives(text: &mut Text, nodes: &[Node]) {
    let locations = nodes.iter().filter_map(|node| Some((node, node.metadata.as_ref()?)));
    let mut table = Table::new(&["METADATA DRIVE", "NODE", "ID", "PROBLEM"]);
    let mut is_empty = true;
    for (node, location) in locations {
        for drive in &location.metadata_drives {
            let problem = drive.problem.as_deref().unwrap_or_default();
            table.row(&[&drive.path, node.name(), &or_dash(drive.id.as_ref()), problem]);
            is_empty = false;
        }
    }
    if !is_empty {
        text.line("");
        text.append(&table.render());
    }
}

fn latency(engine: &EngineStats, operation: &str) -> String {
    let millis = |micros: u64| micros as f64 / 1000.0;
    let latency = engine.latencies.get(operation);
    or_dash(latency.map(|latency| format!("{:.1}/{:.1} ms", millis(latency.p50_us), millis(latency.p99_us))))
}

fn scrub_progress(engine: &EngineStats) -> String {
    let Some(scrub) = &engine.scrub else { return "not started".to_owned() };
    let damaged = if scrub.damaged > 0 { format!(", {} damaged", scrub.damaged) } else { String::new() };
    if scrub.finished {
        return format!("pass {} done{damaged}", scrub.pass);
    }
    // Approximate, because the amount of live data changes during a pass.
    let percent = (scrub.bytes * 100 / engine.live_bytes.max(1)).min(99);
    format!("pass {}, {percent} %{damaged}", scrub.pass)
}

pub fn report_name(report: &DriveReport) -> &str {
    if report.label.is_empty() { &report.drive } else { &report.label }
}

fn render_location(report: &DriveReport) -> String {
    let mut text = Text::default();
    let mut field = |label: &str, value: String| text.line(format!("{label:<11} {value}"));
    field("Drive", format!("{} ({})", report_name(report), report.drive));
    field("Node", report.node.clone());
    let Some(DriveLocation { directory, problem, mount, disks }) = &report.disk else { return text.into() };
    let suffix = problem.as_ref().map_or_else(String::new, |problem| format!(": {problem}"));
    field("Directory", format!("{}{suffix}", directory.display()));
    if let Some(mount) = mount {
        field(
            "Filesystem",
            format!("{} on {}, mounted at {}", mount.filesystem, mount.device, mount.mount_point.display()),
        );
    }
    for disk in disks {
        field("Disk", disk.summary());
    }
    if disks.is_empty() {
        field(
            "Disk",
            if problem.is_some() { "not identified" } else { "not reported by the operating system" }.to_owned(),
        );
    }
    text.into()
}

#[cfg(test)]
mod tests {
    use cairn_admin_api::api::metadata::{MetadataDrive, MetadataLocation};

    use super::*;

    #[test]
    fn metadata_drives_are_listed_only_if_there_are_any() {
        let list = |metadata_drives| {
            let metadata = Some(MetadataLocation { metadata_drives, ..MetadataLocation::default() });
            render_list(&[], &[Node { metadata, ..Node::default() }])
        };
        assert!(!list(Vec::new()).contains("METADATA DRIVE"));
        let text = list(vec![MetadataDrive { path: "/srv/nvme-1".into(), id: None, problem: Some("missing".into()) }]);
        assert!(text.lines().any(|line| line.contains("/srv/nvme-1") && line.contains("missing")), "{text}");
    }
}
