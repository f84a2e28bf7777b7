//! Turns the queue of security events, such as a new root key, into a message. Pure.

use cairn_admin_api::api::log::LogChange;
use cairn_admin_api::format::timestamp;
use cairn_core::WallTime;
use cairn_core::request::Requester;
use cairn_state_machine::rows::trail::{FIRST_POSITION, SecurityEventsRow, shorten};
use serde::{Deserialize, Serialize};

use super::LINES_MAX;
use crate::trail;

/// With [`LINES_MAX`] lines and the line about a removal, a message stays below the 2,000 characters that some chat servers accept.
/// A thief could otherwise make it undeliverable with long names.
const LINE_BYTES_MAX: usize = 250;

/// Enough for the id of a temporary key.
const NAME_BYTES_MAX: usize = 32;

/// The last event that a receiver has been sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LastEvent {
    /// Counted from 1.
    number: u64,
    /// A restore rolls the queue back, and later events then get the same numbers. The time tells them apart.
    time_ms: u64,
}

/// The message about the events that a receiver has not been sent, and the last of them. `earlier` is the number of events from
/// before the receiver was added.
pub fn pending(events: &SecurityEventsRow, earlier: u64, sent: Option<LastEvent>) -> Option<(String, LastEvent)> {
    let first_number = events.count.saturating_sub(events.latest.len() as u64) + 1;
    let numbered = || {
        let numbered = (first_number..).zip(&events.latest);
        numbered.map(|(number, record)| (LastEvent { number, time_ms: record.time.displayed().as_millis() }, record))
    };
    // If the queue has another event under that number, or none yet, it was rolled back. Then repeat all of it, to miss nothing.
    let sent = sent.filter(|sent| sent.number < first_number || numbered().any(|(event, _)| event == *sent));
    let known = earlier.max(sent.map_or(0, |sent| sent.number));
    let (last, _) = numbered().last().filter(|(last, _)| last.number > known)?;
    let shown = Vec::from_iter(numbered().filter(|(event, _)| event.number > known).take(LINES_MAX));
    let mut text = String::from_iter(shown.iter().map(|(_, record)| line(&trail::to_change(FIRST_POSITION, record))));
    let omitted = last.number - known - shown.len() as u64;
    if omitted > 0 {
        text.push_str(&format!("\n- and {omitted} more"));
    }
    Some((text, last))
}

/// The line that tells an alert of its own removal. It is sent before the removal, so it cannot come from the queue.
pub fn removal(name: &str, requester: Option<Requester>, now: WallTime) -> String {
    let change = LogChange {
        time: Some(timestamp(now)),
        access_key: requester.as_ref().map(|requester| trail::access_key(&requester.access_key)),
        source: requester.as_ref().and_then(|requester| Some(requester.source?.to_string())),
        description: Some(format!("is removing this alert ({name}), so no further messages will arrive here")),
        ..LogChange::default()
    };
    line(&trail::with_principal(change, requester.as_ref().and_then(|requester| requester.principal.as_deref())))
}

fn line(change: &LogChange) -> String {
    let bucket = change.bucket.as_ref().map(|bucket| format!(" in bucket {bucket}")).unwrap_or_default();
    // Shorten each name separately, so that none can displace the address or the description.
    let mut author = change.clone();
    for name in [&mut author.user, &mut author.assumed_role, &mut author.access_key, &mut author.origin_key]
        .into_iter()
        .flatten()
    {
        shorten(name, NAME_BYTES_MAX);
    }
    let credentials = author.credentials().map(|credentials| format!(" ({credentials})")).unwrap_or_default();
    let (time, description) =
        (change.time.as_deref().unwrap_or_default(), change.description.as_deref().unwrap_or_default());
    let mut line = format!("\n- {time} {}{credentials}{bucket}: {description}", author.principal());
    shorten(&mut line, LINE_BYTES_MAX);
    line
}

#[cfg(test)]
mod tests {
    use cairn_state_machine::rows::identity::EntityId;
    use cairn_state_machine::rows::trail::{Note, Topic, TrailRow};

    use super::*;

    /// A queue of `count` events, of which it still has those with these times.
    fn queue(count: u64, times: impl IntoIterator<Item = u64>) -> SecurityEventsRow {
        let record = |time| {
            let (account, operation, text) = (EntityId::DEFAULT_ACCOUNT, String::new(), format!("event-{time}."));
            let note = Note {
                account,
                operation,
                text,
                keep_days: 1,
                is_security_event: true,
                bucket: None,
                topic: Topic::Administration,
            };
            TrailRow {
                time: WallTime(time).into(),
                note,
                access_key: None,
                principal: None,
                source: None,
                dropped: None,
            }
        };
        SecurityEventsRow { count, latest: times.into_iter().map(record).collect() }
    }

    #[test]
    fn each_event_is_sent_once() {
        let (text, last) = pending(&queue(3, [10, 20, 30]), 1, None).unwrap();
        assert!(!text.contains("event-10.") && text.contains("event-20.") && text.contains("event-30."), "{text}");
        assert_eq!(pending(&queue(3, [10, 20, 30]), 1, Some(last)), None);
        let (text, _) = pending(&queue(4, [10, 20, 30, 40]), 1, Some(last)).unwrap();
        assert!(!text.contains("event-30.") && text.contains("event-40."), "{text}");
    }

    #[test]
    fn events_that_have_left_the_queue_are_counted() {
        let (_, last) = pending(&queue(1, [10]), 0, None).unwrap();
        let (text, _) = pending(&queue(101, 70..102), 0, Some(last)).unwrap();
        assert!(text.ends_with("and 94 more"), "{text}");
    }

    #[test]
    fn long_names_cannot_make_a_message_too_large() {
        let mut events = queue(32, 0..32);
        for record in &mut events.latest {
            (record.access_key, record.note.text) = (Some("k".repeat(128)), "é".repeat(200));
            record.source = Some([10, 0, 0, 7].into());
        }
        let (text, _) = pending(&events, 0, None).unwrap();
        assert!(text.len() + LINE_BYTES_MAX < 1800 && text.contains("from 10.0.0.7): é"), "{text}");
    }

    #[test]
    fn events_after_a_restore_are_not_taken_for_sent_ones() {
        let (_, last) = pending(&queue(3, [10, 20, 30]), 0, None).unwrap();
        for restored in [queue(2, [10, 50]), queue(3, [10, 50, 60])] {
            assert!(pending(&restored, 0, Some(last)).unwrap().0.contains("event-50."));
        }
    }
}
