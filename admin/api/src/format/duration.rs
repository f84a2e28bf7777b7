//! Formats and parses durations.

const UNITS: [(&str, u64); 4] = [("d", 86_400), ("h", 3600), ("m", 60), ("s", 1)];

/// Formats a duration in the largest unit that divides it exactly, such as `7d` or `90m`.
pub fn exact(seconds: u64) -> String {
    let unit = UNITS.into_iter().find(|&(_, factor)| seconds >= factor && seconds.is_multiple_of(factor));
    unit.map_or_else(|| "0".to_owned(), |(unit, factor)| format!("{}{unit}", seconds / factor))
}

/// The inverse of [`exact`]. It also accepts weeks, and units that are written out, as in `5 minutes`.
pub fn parse(text: &str) -> Result<u64, &'static str> {
    let (number, unit) = text.split_at(text.find(|it: char| !it.is_ascii_digit()).unwrap_or(text.len()));
    let factor = match unit.trim_start() {
        "s" | "second" | "seconds" => Some(1),
        "m" | "minute" | "minutes" => Some(60),
        "h" | "hour" | "hours" => Some(3600),
        "d" | "day" | "days" => Some(86_400),
        "w" | "week" | "weeks" => Some(7 * 86_400),
        _ => (text == "0").then_some(0),
    };
    let seconds = factor.and_then(|factor| number.parse::<u64>().ok()?.checked_mul(factor));
    seconds.ok_or("expected a duration such as 30s, 90m, 12h or 7d")
}

/// An elapsed time, rounded down.
pub fn elapsed(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} hours", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// A remaining time, rounded up.
pub fn estimate(seconds: u64) -> String {
    match seconds {
        0..=1 => "about a second".to_owned(),
        2..120 => format!("about {seconds} s"),
        120..7200 => format!("about {} min", seconds.div_ceil(60)),
        7200..172_800 => format!("about {} h", seconds.div_ceil(3600)),
        _ => format!("about {} days", seconds.div_ceil(86_400)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_number_and_a_unit() {
        for (text, seconds) in [("0", 0), ("90m", 5400), ("1w", 604_800), ("5 minutes", 300)] {
            assert_eq!(parse(text), Ok(seconds));
        }
        for text in ["", "5", "d", "-1s", "5ms", "1h30m", "99999999999999999d"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn estimates_are_rounded_up() {
        for (seconds, text) in [(0, "about a second"), (119, "about 119 s"), (121, "about 3 min"), (7200, "about 2 h")]
        {
            assert_eq!(estimate(seconds), text);
        }
    }
}
