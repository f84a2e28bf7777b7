//! `cairn placement explain`: asks, and prints an extent a paragraph.

use std::fmt::Write;

use cairn_core::clock::SystemClock;
use comfy_table::{Table, presets};

use crate::cli::ExplainArgs;
use crate::client::{self, Question, Target};
use crate::output::status;
use cairn_node::admin::placement::{Explanation, Extent, PLACEMENT_PATH};

/// Asks.
pub async fn explain(args: &ExplainArgs) -> anyhow::Result<Explanation> {
    let targets = Target::find(&args.server)?;
    let from = args.from.to_string();
    let version = args.version.as_deref().unwrap_or_default();
    let query = client::query(&[("from", &from), ("of", &args.of), ("version", version)]);
    let answer = client::one_of(&targets, Question::get(PLACEMENT_PATH, &query), &*SystemClock::start()).await?;
    Ok(serde_json::from_slice(&answer)?)
}

/// The explanation for a person.
pub fn show(explanation: &Explanation) -> String {
    let mut text = String::new();
    let mut line = |said: String| writeln!(text, "{said}").expect("a string takes every line");
    if let Some(object) = &explanation.object {
        let (bytes, class, profile) = (status::bytes(object.bytes), &object.class, &object.profile);
        let key: String = object.key.escape_debug().collect();
        line(format!("{}/{key}, version {}: {bytes}, {class} ({profile})", object.bucket, object.version));
        if object.bytes == 0 {
            line("an empty object has no bytes to place".to_owned());
        }
    }
    for extent in &explanation.extents {
        line(String::new());
        line(crate::commands::placement::extent(extent));
    }
    if let Some(next) = explanation.next {
        line(format!("\nand more: go on with --from {next}"));
    }
    text
}

fn extent(extent: &Extent) -> String {
    let Extent { id, offset, length, references, stripe } = extent;
    let shared = if *references > 1 { format!(", shared by {references}") } else { String::new() };
    let head = format!("bytes {offset} to {} are extent {id}{shared}", offset + length.saturating_sub(1));
    let Some(stripe) = stripe else {
        return format!("{head}\n  here: they stand in the metadata until they fill a stripe, as safe as the log");
    };
    let survives = match stripe.survives {
        None => "cannot be read now".to_owned(),
        Some(losses) => format!("survives the loss of {losses} chunks"),
    };
    let (geometry, chunk_bytes) = (&stripe.geometry, status::bytes(stripe.chunk_bytes));
    let lives = format!("{} extents with {} live in it", stripe.live_extents, status::bytes(stripe.live_bytes));
    let head = format!("{head}\n  stripe {}: {geometry} chunks of {chunk_bytes}, {lives}; {survives}", stripe.id);
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_header(["  CHUNK", "DRIVE", "STATE", "NODE", "ZONE", "FOUND", "THE RING WOULD SAY"]);
    for chunk in &stripe.chunks {
        let problem = chunk.problem.as_ref().map_or_else(String::new, |problem| format!(" ({problem})"));
        table.add_row([
            format!("  {} {}", chunk.position, chunk.kind),
            chunk.label.clone(),
            chunk.state.clone(),
            chunk.node.clone(),
            chunk.zone.clone(),
            format!("{}{problem}", chunk.found),
            chunk.ring.clone().unwrap_or_else(|| "the same".to_owned()),
        ]);
    }
    let rows: Vec<String> = table.lines().map(|line| line.trim_end().to_owned()).collect();
    format!("{head}\n{}", rows.join("\n"))
}
