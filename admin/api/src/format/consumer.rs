//! Describes the state of notifications, replication and migrations. Errors come from other servers, and must be escaped.

use crate::api::consumer::{Comparison, Consumer, ConsumerKind, LAG_CHANGES_MAX, Transfers};
use crate::format::{bytes, counted, duration};

/// A few words, such as `up to date`.
pub fn state(consumer: &Consumer) -> String {
    match (consumer, consumer.comparison.as_ref().filter(|it| !it.finished)) {
        (Consumer { last_error: Some(_), .. }, _) => "failing".to_owned(),
        (_, Some(running)) => format!("comparing, {} done", counted(running.compared, "key")),
        (Consumer { retrying: true, .. }, _) => "retrying".to_owned(),
        (Consumer { lag_changes: 1.., .. }, _) => "sending".to_owned(),
        _ if problems(consumer).is_empty() => "up to date".to_owned(),
        _ if consumer.differences() > 0 => "different".to_owned(),
        _ => "incomplete".to_owned(),
    }
}

/// For example, `12 changes, 5 min`.
pub fn lag(consumer: &Consumer) -> String {
    match (consumer.lag_changes, duration::elapsed(consumer.lag_seconds)) {
        (0, _) => "none".to_owned(),
        (LAG_CHANGES_MAX.., age) => format!("{LAG_CHANGES_MAX} or more changes, {age}"),
        (changes, age) => format!("{}, {age}", counted(changes, "change")),
    }
}

/// What a consumer has sent.
pub fn sent(consumer: &Consumer) -> String {
    match consumer.kind {
        ConsumerKind::Notification => counted(consumer.sent, "event"),
        ConsumerKind::Replication => format!("{}, {}", counted(consumer.sent, "change"), bytes(consumer.sent_bytes)),
    }
}

/// The progress or result of a comparison.
pub fn comparison(Comparison { by_listings, repair, compared, different, repaired, .. }: &Comparison) -> String {
    let repaired = if *repair { format!(", {repaired} repaired") } else { String::new() };
    let kind = if *by_listings { "by listings" } else { "deep" };
    format!("{} compared, {}{repaired} ({kind})", counted(compared, "key"), counted(different, "difference"))
}

/// What repairing a replica would do with the differences that a comparison has found.
pub fn plan(Comparison { different, missing, extra, .. }: &Comparison) -> String {
    let overwritten = different.saturating_sub(missing + extra);
    format!(
        "A repair deletes {} that only the replica has, overwrites {}, and sends {}.",
        counted(*extra, "object"),
        counted(overwritten, "different object"),
        counted(*missing, "missing object")
    )
}

/// What needs the attention of an operator.
pub fn problems(consumer: &Consumer) -> Vec<String> {
    let command = format!("cairn target failures {} {}", consumer.target, consumer.bucket);
    let after_rollback = consumer.comparison.as_ref().is_some_and(|it| it.after_rollback);
    let gap = consumer.has_gap.then(|| match consumer.kind {
        ConsumerKind::Notification => format!("events were lost; acknowledge the gap with `{command} --clear`"),
        ConsumerKind::Replication if after_rollback => {
            "a site was rolled back, dates were corrected, or changes have expired; a comparison follows, once any \
             recovery is finished"
                .to_owned()
        }
        ConsumerKind::Replication => "changes expired before they were sent; a comparison repairs the gap".to_owned(),
    });
    let failures = consumer.failures + consumer.failures_unlisted;
    let failures = (failures > 0).then(|| format!("{} could not be sent; see `{command}`", counted(failures, "key")));
    let differences = (consumer.differences() > 0).then(|| {
        let command = format!("cairn replication verify {} {}", consumer.bucket, consumer.target);
        let caution = if after_rollback { "A site was rolled back, so first" } else { "First" };
        format!(
            "the last verification left {}; `{command} --wait` lists them. {caution} copy back what only the replica has, \
             and then add --repair",
            counted(consumer.differences(), "difference")
        )
    });
    [consumer.last_error.clone(), gap, failures, differences].into_iter().flatten().collect()
}

/// One line for the cluster status, if there are any transfers.
pub fn summary(transfers: &Transfers) -> Option<String> {
    let targets = transfers.targets.iter().map(|it| it.lag_seconds).max().map(|lag| {
        format!("sending to {}, at most {} behind", counted(transfers.targets.len(), "target"), duration::elapsed(lag))
    });
    let migrations = (transfers.migrations > 0)
        .then(|| format!("{}, {} copied", counted(transfers.migrations, "migration"), bytes(transfers.migrated_bytes)));
    targets.into_iter().chain(migrations).reduce(|targets, migrations| format!("{targets}; {migrations}"))
}
