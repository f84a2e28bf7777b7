//! Formatting of sizes, counts and names in messages for operators.

pub mod advice;
pub mod background;
pub mod backup;
pub mod capacity;
pub mod consumer;
pub mod durability;
pub mod duration;
pub mod jobs;
pub mod problem;
pub mod recovery;
pub mod restore;
pub mod safety;
pub mod shell;
pub mod standby;
pub mod tiers;
pub mod traffic;

use cairn_core::WallTime;
use time::UtcDateTime;
use time::format_description::well_known::Rfc3339;
use time::macros::format_description;

/// Formats a size with a binary unit, such as `1.5 GiB`.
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

/// Formats a count with a noun: `1 drive`, `2 drives`, `3 copies`.
pub fn counted(count: impl ToString, one: &str) -> String {
    let stem = one.strip_suffix('y').filter(|stem| !stem.ends_with(['a', 'e', 'o', 'u']));
    match (count.to_string().as_str(), stem) {
        ("1", _) => format!("1 {one}"),
        (count, Some(stem)) => format!("{count} {stem}ies"),
        (count, None) => format!("{count} {one}s"),
    }
}

/// Formats a count with a phrase that must agree with it: `1 stripe is`, `2 stripes are`.
pub fn counted_phrase(count: u64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

/// Formats a time as RFC 3339 with milliseconds, such as `2026-11-21T12:00:00.000Z`.
pub fn timestamp(time: WallTime) -> String {
    let format = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
    let time = UtcDateTime::from_unix_timestamp_nanos(i128::from(time.as_millis()) * 1_000_000);
    time.unwrap_or(UtcDateTime::MAX).format(format).expect("a UTC time has every component of the format")
}

/// Parses a time in RFC 3339 format.
pub fn parse_timestamp(text: &str) -> Option<WallTime> {
    let nanos = time::OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos();
    u64::try_from(nanos / 1_000_000).ok().map(WallTime)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_rfc_3339_with_milliseconds() {
        assert_eq!(timestamp(WallTime(0)), "1970-01-01T00:00:00.000Z");
        assert_eq!(timestamp(WallTime(1_709_210_096_007)), "2024-02-29T12:34:56.007Z");
    }
}
