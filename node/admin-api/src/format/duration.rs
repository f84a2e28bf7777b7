//! Formats durations.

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
    fn estimates_are_rounded_up() {
        for (seconds, text) in [(0, "about a second"), (119, "about 119 s"), (121, "about 3 min"), (7200, "about 2 h")]
        {
            assert_eq!(estimate(seconds), text);
        }
    }
}
