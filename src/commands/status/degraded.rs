//! The lines of `cairn status` that count degraded objects. They are omitted while nothing is degraded.

use cairn_admin_api::api::status::DegradedObjects;
use cairn_admin_api::format::counted_phrase;

use crate::output::Text;
use cairn_admin_api::format::duration;

/// `has_weak_stripes` says that some stripes were written with less redundancy than their profile. The counts are then omitted,
/// because they would show such a stripe as complete if it has all its own chunks.
pub fn render(degraded: &DegradedObjects, has_weak_stripes: bool, now_ms: u64) -> String {
    let Some(since_ms) = degraded.since_ms else { return String::new() };
    let age = duration::elapsed(now_ms.saturating_sub(since_ms) / 1000);
    let mut text = Text::default();
    if degraded.counted_at_index.is_none() {
        text.field("Objects", format!("being counted; degraded for {age}"));
        return text.into();
    }
    let total = &degraded.total;
    let mut counts = vec![format!("{} complete", counted_phrase(total.healthy.objects, "is", "are"))];
    counts.extend(total.by_margin.iter().rev().map(|(margin, count)| match margin {
        0 => format!("{} no redundancy left", counted_phrase(count.objects, "has", "have")),
        1 => format!("{} 1 more loss", counted_phrase(count.objects, "survives", "survive")),
        _ => format!("{} {margin} more losses", counted_phrase(count.objects, "survives", "survive")),
    }));
    let truncated = if degraded.truncated { " (incomplete count)" } else { "" };
    let summary = match has_weak_stripes {
        true => "some have less redundancy than their profile provides for".to_owned(),
        false => counts.join(", ") + truncated,
    };
    text.field("Objects", format!("{summary}; degraded for {age}"));
    let versions = |count| counted_phrase(count, "version is", "versions are");
    let unreadable = match (total.lost.versions, total.unreachable.versions) {
        (0, 0) => return text.into(),
        (0, unreachable) => format!("{} unreadable until the drives return", versions(unreachable)),
        (lost, 0) => format!("{} lost", versions(lost)),
        (lost, unreachable) => {
            format!("{} lost, {} unreadable until the drives return", versions(lost), versions(unreachable))
        }
    };
    text.field("", format!("{unreadable}: `cairn unreadable` lists them"));
    text.into()
}

#[cfg(test)]
mod tests {
    use cairn_admin_api::api::status::{ObjectCount, RedundancyCounts};

    use super::*;

    fn count(objects: u64) -> ObjectCount {
        ObjectCount { objects, versions: objects, bytes: objects }
    }

    #[test]
    fn nothing_is_printed_without_degraded_objects() {
        assert_eq!(render(&DegradedObjects::default(), false, 9), "");
    }

    #[test]
    fn objects_are_grouped_by_remaining_redundancy() {
        let counting = DegradedObjects { since_ms: Some(1000), ..DegradedObjects::default() };
        assert!(render(&counting, false, 61_000).contains("being counted; degraded for 60 s"));
        let by_margin = [(1, count(30)), (0, count(6))].into();
        let total = RedundancyCounts { healthy: count(90), by_margin, lost: count(3), unreachable: count(0) };
        let counted = DegradedObjects { counted_at_index: Some(4), total, ..counting };
        let expected = "Objects   90 are complete, 30 survive 1 more loss, 6 have no redundancy left; degraded for 2 hours\n          3 versions are lost: `cairn unreadable` lists them\n";
        assert_eq!(render(&counted, false, 10_000_000), expected);
        let weak = render(&counted, true, 10_000_000);
        assert!(!weak.contains("90") && weak.contains("3 versions are lost"), "{weak}");
    }
}
