//! `cairn placement explain`: shows the extents, stripes and chunks of an object.

use cairn_admin_api::api::drive::DriveState;
use cairn_admin_api::api::placement::{Chunk, Extent, Placement, PlacementRequest};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{bytes, counted};
use cairn_core::Geometry;
use clap::Subcommand;

use crate::connection::ConnectionArgs;
use crate::output::{self, Table, Text};

#[derive(Debug, Subcommand)]
pub enum PlacementCommand {
    /// Show an object's extents and stripes, and the current and preferred drive of each chunk
    #[command(
        after_help = "Examples:\n  cairn placement explain photos/2026/summer.jpg\n  cairn placement explain photos/film.mkv --from 1073741824 --json"
    )]
    #[command(disable_version_flag = true)]
    Explain {
        /// An object, with or without the s3:// prefix, or an extent id
        #[arg(value_name = "BUCKET/KEY|EXTENT")]
        subject: String,
        /// Object version [default: the latest]
        #[arg(long, value_name = "ID")]
        version: Option<String>,
        /// Start at this byte offset; up to 16 extents are shown at a time
        #[arg(long, value_name = "BYTE", default_value_t = 0, hide_default_value = true)]
        from: u64,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

pub async fn run(command: PlacementCommand) -> anyhow::Result<()> {
    let PlacementCommand::Explain { subject, version, from, connection } = command;
    let subject = subject.strip_prefix("s3://").unwrap_or(&subject).to_owned();
    let placement =
        connection.client()?.call(endpoints::GET_PLACEMENT, &PlacementRequest { subject, version, from }).await?;
    output::print(connection.json, &placement, render(&placement))
}

fn render(placement: &Placement) -> String {
    let mut text = Text::default();
    if let Some(object) = &placement.object {
        let (key, size, class, profile) =
            (object.key.escape_debug(), bytes(object.bytes), &object.class, &object.profile);
        let mut stripes = placement.extents.iter().filter_map(|extent| extent.stripe.as_ref());
        let class = match stripes.find(|stripe| stripe.geometry != *profile) {
            Some(stripe) => format!("written as {class}, now stored in {} stripes", stripe.geometry),
            None => format!("{class} ({profile})"),
        };
        text.line(format!("{}/{key}, version {}: {size}, {class}", object.bucket, object.version));
        if object.bytes == 0 {
            text.line("the object is empty and has no extents");
        }
    }
    for extent in &placement.extents {
        text.line("");
        add_extent(&mut text, extent);
    }
    if let Some(next) = placement.next {
        text.line(format!("\nthere are more extents: continue with --from {next}"));
    }
    text.into()
}

fn add_extent(text: &mut Text, Extent { id, offset, length, compressed_length, references, stripe, pack }: &Extent) {
    let compressed = compressed_length.map_or_else(String::new, |length| format!(", compressed to {}", bytes(length)));
    let shared = if *references > 1 { format!(", {references} references") } else { String::new() };
    text.line(format!("bytes {offset} to {}: extent {id}{compressed}{shared}", offset + length.saturating_sub(1)));
    match pack {
        Some(pack) if stripe.is_none() => {
            return text.line(format!("  remote: its only copy is in {pack} of the external backup"));
        }
        Some(pack) => text.line(format!("  has a copy in {pack} of the external backup")),
        None => {}
    }
    let Some(stripe) = stripe else {
        return text.line("  inline: stored and replicated with the metadata until it is moved into a stripe");
    };
    let redundancy = match stripe.survives {
        None => "currently unreadable".to_owned(),
        Some(0) => "has no redundancy".to_owned(),
        Some(losses) => format!("survives the loss of {}", counted(losses, "chunk")),
    };
    text.line(format!(
        "  stripe {}: {} chunks of {}, {} ({}); {redundancy}",
        stripe.id,
        stripe.geometry,
        bytes(stripe.chunk_bytes),
        counted(stripe.live_extents, "live extent"),
        bytes(stripe.live_bytes)
    ));
    let mut table = Table::new(&["  CHUNK", "DRIVE", "STATE", "NODE", "ZONE", "PRESENCE", "PREFERRED DRIVE"]);
    for chunk in &stripe.chunks {
        let problem = chunk.problem.as_ref().map_or_else(String::new, |problem| format!(" ({problem})"));
        table.row(&[
            &format!("  {} {}", chunk.position, role(&stripe.geometry, chunk)),
            &chunk.label,
            &chunk.state.to_string(),
            &chunk.node,
            &chunk.zone,
            &format!("{}{problem}", chunk.presence),
            chunk.ring_drive.as_deref().unwrap_or(if chunk.state == DriveState::Lost { "none" } else { "same" }),
        ]);
    }
    text.append(&table.render());
}

/// The kind of a chunk, with its group in a local reconstruction code.
fn role(geometry: &str, chunk: &Chunk) -> String {
    let lrc = geometry.parse::<Geometry>().ok().filter(|geometry| geometry.local_groups() > 0);
    let Some(lrc) = lrc else { return chunk.kind.clone() };
    match lrc.group_of(chunk.position) {
        Some(group) if usize::from(chunk.position) < lrc.k() => format!("data, group {}", group + 1),
        Some(group) => format!("local parity, group {}", group + 1),
        None => "global parity".to_owned(),
    }
}
