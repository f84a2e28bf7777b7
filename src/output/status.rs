//! What a person sees: one screen that begins with the answer.

pub use cairn_node::format::{bytes, counted};
use std::fmt::Write;

use cairn_core::WallTime;
use comfy_table::{CellAlignment, Table, presets};

use cairn_node::admin::status::engine::{Engine, Latency, Scrub};
use cairn_node::admin::status::quorum::NoQuorumReport;
use cairn_node::admin::status::{Drive, Node, Status};

/// The status on one screen.
pub fn status(status: &Status) -> String {
    let mut text = String::new();
    let answer = if status.fully_redundant { "SAFE: fully redundant" } else { "NOT FULLY REDUNDANT" };
    line(&mut text, &status.capacity.headline(answer));
    for finding in status.capacity.findings() {
        line(&mut text, &format!("  - {finding}"));
    }
    for reason in &status.reasons {
        line(&mut text, &format!("  - {reason}"));
    }
    line(&mut text, "");
    let survives = match status.data.survives_drives {
        None if status.data.stripes_lost > 0 => "some of it is lost".to_owned(),
        None if status.data.stripes_unreachable > 0 => "some of it cannot be read until its drives are back".to_owned(),
        None if status.data.as_of_index.is_some() => "was written after the last redundancy check".to_owned(),
        None => "is waiting for the redundancy check".to_owned(),
        Some(u8::MAX) if status.stored.versions > 0 => "no object has data on the drives".to_owned(),
        Some(u8::MAX) => "nothing is stored yet".to_owned(),
        Some(drives) => {
            let data = &status.data;
            let nodes = data.survives_nodes.filter(|_| status.nodes.len() > 1);
            let nodes = nodes.map_or_else(String::new, |nodes| format!(", or {}", counted(nodes, "node")));
            let zones =
                data.survives_zones.map_or_else(String::new, |zones| format!(", or {}", counted(zones, "zone")));
            format!("survives the loss of {}{nodes}{zones}", counted(drives, "more drive"))
        }
    };
    // Without a result the count of zero would read as a loss.
    let is_counted = status.data.survives_drives.is_some() || status.data.stripes > 0;
    let stripes = if is_counted { counted(status.data.stripes, "stripe") + ", " } else { String::new() };
    line(&mut text, &format!("Data      {survives} ({stripes}STANDARD is {})", status.standard));
    let replicas = match status.metadata.voters {
        0 | 1 => String::new(),
        voters => format!("replicated to {voters} voters; one of them keeps "),
    };
    if status.data.stripes_reshaped + status.data.stripes_to_reshape > 0 {
        line(
            &mut text,
            &format!(
                "          {} stripes are coded for fewer drives than that; {} are to be coded anew",
                status.data.stripes_reshaped, status.data.stripes_to_reshape
            ),
        );
    }
    text.push_str(&crate::output::degraded::lines(&status.exposure, WallTime(status.as_of_ms)));
    line(
        &mut text,
        &format!(
            "Metadata  survives the loss of {} ({replicas}{} of the log on {}, {})",
            counted(status.metadata.survives_drives, "more drive"),
            counted(status.metadata.copies, "copy"),
            counted(status.metadata.roster.len(), "drive"),
            counted(status.metadata.applied_index, "operation")
        ),
    );
    if status.metadata.parts_short > 0 {
        let parts = status.metadata.parts_short;
        line(&mut text, &format!("          {parts} parts of the log are being copied to other drives"));
    }
    if status.nodes.len() > 1 {
        let (metadata, alive) = (&status.metadata, status.nodes.iter().filter(|node| node.standing == "alive").count());
        line(
            &mut text,
            &format!(
                "Nodes     {alive} of {} alive, {} vote ({} wanted), writes survive the loss of {} more{}",
                status.nodes.len(),
                metadata.voters,
                metadata.voters_wanted,
                metadata.survives_nodes,
                metadata.survives_zones.map_or_else(String::new, |zones| format!(", or {}", counted(zones, "zone")))
            ),
        );
        for node in status.nodes.iter().filter(|node| !node.is_alive()) {
            line(&mut text, &format!("          {} is {}", node.name(), node.standing));
        }
    }
    let stored = &status.stored;
    line(
        &mut text,
        &format!(
            "Stored    {} in {}, {}",
            bytes(stored.bytes),
            counted(stored.objects, "object"),
            counted(stored.buckets, "bucket")
        ),
    );
    let repair = &status.repair;
    let doing = match (repair.planned, repair.waiting_for_a_drive) {
        (0, 0) if repair.stripes_planned > 0 => format!("{} to code anew", counted(repair.stripes_planned, "stripe")),
        (0, 0) if crate::output::jobs::all_wait(&repair.jobs) => "waits".to_owned(),
        (0, 0) if crate::output::jobs::under_way(&repair.jobs).next().is_some() => "moves data".to_owned(),
        (0, 0) if status.data.as_of_index.is_none() => "is waiting for the redundancy check".to_owned(),
        (0, 0) => "nothing to do".to_owned(),
        (0, 1) => "1 chunk waits for a drive".to_owned(),
        (0, waiting) => format!("{waiting} chunks wait for a drive"),
        (planned, _) => format!("{} to rebuild", counted(planned, "chunk")),
    };
    line(
        &mut text,
        &format!(
            "Repair    {doing} ({}, {} rebuilt since the start)",
            counted(repair.chunks_rebuilt, "chunk"),
            bytes(repair.bytes_rebuilt)
        ),
    );
    for job in crate::output::jobs::under_way(&repair.jobs) {
        line(&mut text, &format!("          {}", crate::output::jobs::sentence(job)));
    }
    for warning in status.damage_warnings().chain(status.quarantine.warning()) {
        line(&mut text, &format!("Warning   {warning}"));
    }
    for advice in &status.advice {
        line(&mut text, &format!("Advice    {advice}"));
    }
    line(&mut text, "");
    text.push_str(&drives(&status.drives));
    text
}

/// The head of every report without a quorum.
pub fn no_quorum(report: &NoQuorumReport) -> String {
    let mut text = format!("NO QUORUM: {}\n", report.quorum.summary());
    report.reasons.iter().for_each(|reason| line(&mut text, &format!("  - {reason}")));
    line(&mut text, "What to do:");
    report.remedies.iter().for_each(|remedy| line(&mut text, &format!("  - {remedy}")));
    line(&mut text, &format!("{}\n", report.stale));
    text
}

/// The nodes as a table.
pub fn nodes(nodes: &[Node]) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_header(["NODE", "STANDING", "S3", "ADDRESS", "ZONE", "VOTES", "DRIVES"]);
    for node in nodes {
        let votes = match (node.leads, node.votes) {
            (true, _) => "leads",
            (false, true) => "votes",
            (false, false) => "no",
        };
        let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
        table.add_row([
            node.id.clone(),
            node.standing.clone(),
            or_dash(&node.s3),
            or_dash(&node.address),
            node.zone.clone(),
            votes.to_owned(),
            node.drives.to_string(),
        ]);
    }
    lines(&table)
}

/// The drives as a table.
pub fn drives(drives: &[Drive]) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    // Machines call their disks alike.
    let several = drives.iter().any(|drive| drive.address.is_some());
    let node = |node: &str| several.then(|| node.to_owned());
    let header = ["ID", "STATE", "CHUNKS", "DATA", "GARBAGE", "FREE", "PROBLEM"].map(str::to_owned);
    table.set_header([Some("DRIVE".to_owned()), node("NODE")].into_iter().flatten().chain(header));
    for drive in drives {
        let damaged =
            (drive.damaged_chunks > 0).then(|| format!("returned {}", counted(drive.damaged_chunks, "damaged chunk")));
        let row = [
            drive.id.clone(),
            drive.state.clone(),
            drive.chunks.to_string(),
            bytes(drive.bytes),
            bytes(drive.garbage_bytes),
            drive.available_bytes.map_or_else(|| "-".to_owned(), bytes),
            drive.problem.clone().or(damaged).unwrap_or_default(),
        ];
        table.add_row(
            [Some(drive.path.clone()), node(drive.address.as_ref().unwrap_or(&drive.node))]
                .into_iter()
                .flatten()
                .chain(row),
        );
    }
    let first = 3 + usize::from(several);
    aligned(table, first..=first + 3)
}

/// The same, and what each drive says of itself.
pub fn drives_in_detail(found: &[Drive]) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_header(["DRIVE", "LIVE", "SET ASIDE", "DEAD", "PUT p50/p99", "GET p50/p99", "ERRORS", "SCRUB"]);
    let open = found.iter().filter_map(|drive| drive.engine.as_ref().map(|engine| (drive, engine)));
    for (drive, engine) in open.clone() {
        table.add_row([
            drive.label.clone(),
            bytes(engine.live_bytes),
            bytes(engine.free_bytes),
            bytes(engine.dead_bytes),
            latency(engine, "put"),
            latency(engine, "get"),
            drive.errors.to_string(),
            engine.scrub.map_or_else(|| "not begun".to_owned(), |found| scrub(found, engine)),
        ]);
    }
    let mut text = drives(found);
    if open.clone().next().is_some() {
        line(&mut text, "");
        text.push_str(&aligned(table, 1..=6));
    }
    for (drive, engine) in open {
        for lacks in &engine.filesystem_lacks {
            line(&mut text, &format!("The filesystem of {}: {lacks}", drive.label));
        }
    }
    text
}

/// Milliseconds, or a dash where nothing was counted.
fn latency(engine: &Engine, operation: &str) -> String {
    let millis = |micros: u64| format!("{:.1}", micros as f64 / 1000.0);
    match engine.latencies.get(operation) {
        Some(Latency { p50_us, p99_us, .. }) => format!("{}/{} ms", millis(*p50_us), millis(*p99_us)),
        None => "-".to_owned(),
    }
}

fn scrub(found: Scrub, engine: &Engine) -> String {
    let damaged = if found.damaged > 0 { format!(", {} damaged", found.damaged) } else { String::new() };
    if found.finished {
        return format!("pass {} done{damaged}", found.pass);
    }
    // What lives changes while the pass runs, so this may be a little off.
    let percent = (found.bytes * 100 / engine.live_bytes.max(1)).min(99);
    format!("pass {}, {percent} %{damaged}", found.pass)
}

/// A table as text, some of its columns to the right.
fn aligned(mut table: Table, right: std::ops::RangeInclusive<usize>) -> String {
    for column in right {
        if let Some(column) = table.column_mut(column) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    lines(&table)
}

/// A table's text, without blanks at the ends of lines.
pub fn lines(table: &Table) -> String {
    let mut text = table.lines().map(|line| line.trim_end().to_owned()).collect::<Vec<_>>().join("\n");
    text.push('\n');
    text
}

fn line(text: &mut String, line: &str) {
    writeln!(text, "{line}").expect("a string takes every line");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_readable() {
        for (count, text) in
            [(0, "0 B"), (1023, "1023 B"), (1024, "1.0 KiB"), (1536, "1.5 KiB"), (u64::MAX, "16384.0 PiB")]
        {
            assert_eq!(bytes(count), text);
        }
    }

    #[test]
    fn one_is_not_counted_like_many() {
        let say = |count: u8| format!("{} on {}", counted(count, "copy"), counted(count, "drive"));
        assert_eq!([say(0), say(1), say(2)], ["0 copies on 0 drives", "1 copy on 1 drive", "2 copies on 2 drives"]);
    }
}
