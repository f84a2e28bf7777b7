//! What is less safe than promised, in objects: a line or two where there is something to say, and none otherwise.

use std::fmt::Write;
use std::time::Duration;

use cairn_core::WallTime;

use cairn_node::admin::status::Exposure;

/// The lines.
pub fn lines(exposure: &Exposure, now: WallTime) -> String {
    let Some(since) = exposure.since_ms else { return String::new() };
    let age = age(Duration::from_millis(now.as_millis().saturating_sub(since)));
    let mut text = String::new();
    let mut line = |name: &str, said: String| {
        writeln!(text, "{name:<9} {said}").expect("a string takes every line");
    };
    if exposure.counted_at_index.is_none() {
        line("Objects", format!("the exposed ones are being counted; the first is exposed for {age}"));
        return text;
    }
    let total = &exposure.total;
    let mut parts = vec![format!("{} as safe as promised", total.whole.objects)];
    for (margin, count) in total.by_margin.iter().rev() {
        let losses = match margin {
            0 => "no further loss".to_owned(),
            1 => "1 further loss".to_owned(),
            _ => format!("{margin} further losses"),
        };
        parts.push(format!("{} survive {losses}", count.objects));
    }
    let least = if exposure.at_least { ", at least" } else { "" };
    line("Objects", format!("{}{least}; the first is exposed for {age}", parts.join(", ")));
    let (lost, silent) = (total.lost.versions, total.unreachable.versions);
    if lost + silent > 0 {
        let said = match (lost, silent) {
            (0, _) => format!("{silent} versions cannot be read before drives answer"),
            (_, 0) => format!("{lost} versions are lost"),
            _ => format!("{lost} versions are lost, {silent} cannot be read before drives answer"),
        };
        line("", format!("{said}: `cairn unreadable` names them"));
    }
    text
}

/// A length of time as people say it.
pub fn age(length: Duration) -> String {
    let seconds = length.as_secs();
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} hours", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use cairn_repair::exposure::count::{Count, Tally};

    use super::*;

    fn count(objects: u64) -> Count {
        Count { objects, versions: objects, bytes: objects }
    }

    #[test]
    fn nothing_is_said_while_all_is_well() {
        assert_eq!(lines(&Exposure::default(), WallTime(9)), "");
    }

    #[test]
    fn what_is_exposed_is_said_by_the_losses_that_it_survives() {
        let counting = Exposure { since_ms: Some(1000), ..Exposure::default() };
        assert!(lines(&counting, WallTime(61_000)).contains("being counted; the first is exposed for 60 s"));
        let by_margin = [(1, count(30)), (0, count(6))].into();
        let total = Tally { whole: count(90), by_margin, lost: count(3), unreachable: count(0) };
        let counted = Exposure { counted_at_index: Some(4), total, ..counting };
        let said = lines(&counted, WallTime(10_000_000));
        let expected = "Objects   90 as safe as promised, 30 survive 1 further loss, 6 survive no further loss; the first is exposed for 2 hours\n          3 versions are lost: `cairn unreadable` names them\n";
        assert_eq!(said, expected);
    }
}
