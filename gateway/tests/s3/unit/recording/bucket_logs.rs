//! Tests of `recording::bucket_logs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::share::Share;
use cairn_core::{BucketId, BucketName, WallTime};
use cairn_gateway::http::request_notes::LoggedBucket;
use cairn_gateway::recording::bucket_logs::{
    BATCH_BYTES_MAX, BUFFERED_BYTES_MAX, Buffers, DAY_MILLIS, LINE_BYTES, Line,
};
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::logging::{BucketLogging, LogKeyFormat};
use tokio::time::Instant;

const HOUR: Duration = Duration::from_secs(3600);

/// A log line for a bucket of `account`. The bucket's id has the same number as the account.
fn line(account: u64, prefix: &str, bytes: usize) -> Line {
    let id = BucketId(account);
    let name = BucketName::new("photos").unwrap();
    let config = BucketLogging {
        target: id,
        target_name: name.clone(),
        prefix: prefix.into(),
        key_format: LogKeyFormat::Simple,
    };
    let bucket = Arc::new(LoggedBucket { id, name, account: EntityId(account), config });
    Line { bucket, time: WallTime(0), added: Instant::now(), text: "x".repeat(bytes) }
}

/// The number of lines in each batch that is due.
fn drain(buffers: &mut Buffers, interval: Duration) -> Vec<u64> {
    let mut counts = Vec::new();
    loop {
        let due = buffers.take_due(interval, Instant::now());
        if due.is_empty() {
            return counts;
        }
        counts.extend(due.into_iter().filter_map(|id| buffers.take(id)).map(|batch| batch.lines));
    }
}

/// Buffers that 32 users of account 1 have filled with lines for the log of `account`.
fn flooded(account: u64) -> Buffers {
    let mut buffers = Buffers::default();
    for user in 0..32 {
        buffers.append(Share::new(1, user), line(account, "", BATCH_BYTES_MAX - LINE_BYTES));
    }
    assert_eq!(buffers.lines.weight(), BUFFERED_BYTES_MAX);
    buffers
}

#[test]
fn flooding_its_own_log_does_not_hide_a_caller_from_the_log_of_another_account() {
    let mut buffers = flooded(1);
    buffers.append(Share::new(1, 0), line(2, "", 10));
    assert_eq!(buffers.losses, BTreeMap::from([(EntityId(1), BTreeMap::from([(BucketId(1), 1)]))]));
    assert_eq!(drain(&mut buffers, Duration::ZERO), [1; 32]);
    assert!(buffers.lines.is_empty() && buffers.backlogs.is_empty());
}

#[test]
fn flooding_the_log_of_another_account_displaces_only_the_flood() {
    let mut buffers = flooded(2);
    let owner = Share::of_account(2);
    for _ in 0..3 {
        buffers.append(owner, line(2, "", BATCH_BYTES_MAX - LINE_BYTES));
    }
    assert_eq!(buffers.dropped, 3);
    assert_eq!(buffers.backlogs[&BucketId(2)].lines.iter().filter(|ticket| ticket.share == owner).count(), 3);
}

#[test]
fn a_new_day_or_configuration_seals_the_batch() {
    let mut buffers = Buffers::default();
    for (prefix, time) in [("a", 0), ("a", 1), ("a", DAY_MILLIS), ("b", DAY_MILLIS)] {
        buffers.append(Share::ANONYMOUS, Line { time: WallTime(time), ..line(1, prefix, 5) });
    }
    assert_eq!(drain(&mut buffers, HOUR), [2, 1]);
    assert_eq!(drain(&mut buffers, Duration::ZERO), [1]);
}
