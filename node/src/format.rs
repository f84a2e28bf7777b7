//! Formatting of sizes, counts and names in messages for operators.

use cairn_repair::jobs::JobKind;

/// Bytes as people read them: 1.5 GiB.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 6] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let mut value = count as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{count} B") } else { format!("{value:.1} {}", UNITS[unit]) }
}

/// So many of something: 1 drive, 2 drives, 3 copies.
pub fn counted(count: impl ToString, one: &str) -> String {
    match (count.to_string().as_str(), one.strip_suffix('y')) {
        ("1", _) => format!("1 {one}"),
        (count, Some(stem)) => format!("{count} {stem}ies"),
        (count, None) => format!("{count} {one}s"),
    }
}

/// What a job is called.
pub fn job_name(kind: JobKind) -> &'static str {
    match kind {
        JobKind::Rebuild => "rebuild",
        JobKind::Recode => "recode",
        JobKind::Drain => "drain",
        JobKind::Rebalance => "rebalance",
        JobKind::Profile => "profile",
        JobKind::Compact => "compact",
        JobKind::Pack => "pack",
        JobKind::Collect => "collect",
    }
}
