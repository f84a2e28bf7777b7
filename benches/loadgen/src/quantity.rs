//! Parses and formats sizes and durations such as `10MiB`, `4k`, `90s` and `2m`.

use std::time::Duration;

use bytesize::ByteSize;

/// Parses a whole number with an optional unit. As in `dd`, a single-letter unit is a power of two.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let parse = || {
        let text = text.trim();
        let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
        let unit = match unit.trim().to_ascii_lowercase().as_str() {
            "" | "bytes" => "b".to_owned(),
            letter @ ("k" | "m" | "g" | "t") => format!("{letter}ib"),
            unit if unit.starts_with(char::is_alphabetic) => unit.to_owned(),
            _ => return None,
        };
        // Use `ByteSize` only to look up the unit's factor: it would multiply in floating point, and saturate on overflow.
        let ByteSize(factor) = format!("1{unit}").parse().ok()?;
        number.parse::<u64>().ok()?.checked_mul(factor)
    };
    parse().ok_or_else(|| "expected a size such as 4KiB, 10MiB or 1048576".to_owned())
}

/// Parses a duration, ignoring case. A number without a unit is in seconds.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let mut text = text.trim().to_ascii_lowercase();
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        text.push('s');
    }
    humantime::parse_duration(&text).map_err(|_| "expected a duration such as 500ms, 30s or 5m".to_owned())
}

/// Formats a size in binary units, without a trailing `.0`.
pub fn format_size(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string().replace(".0 ", " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_sizes_and_durations() {
        for (text, bytes) in [
            ("0", 0),
            ("4096", 4096),
            ("4KiB", 4096),
            ("4k", 4096),
            ("4 kb", 4000),
            ("10MiB", 10 << 20),
            ("1GB", 1_000_000_000),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in ["", "MiB", "-1", "1.5MiB", "4XiB", "99999999999TiB"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("90"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
        assert!(parse_duration("soon").is_err());
    }

    #[test]
    fn whole_sizes_have_no_fraction() {
        assert_eq!(format_size(4096), "4 KiB");
        assert_eq!(format_size(10 << 20), "10 MiB");
        assert_eq!(format_size(1_500_000), "1.4 MiB");
        assert_eq!(format_size(12), "12 B");
    }
}
