//! What consumers have to deliver, and the replication status, on rows that the state machine wrote.

use cairn_metadata::query::consumers;
use cairn_state_machine::Operation;
use cairn_state_machine::operation::{ComparisonStep, ConsumerChange, ConsumerProgress, TargetChange};
use cairn_state_machine::rows::backup::LogPoint;
use cairn_state_machine::rows::change::end_of;
use cairn_state_machine::rows::config::BucketConfig;
use cairn_state_machine::rows::consumer::{ConsumerRow, FailureRow};
use cairn_state_machine::rows::notification::NotificationRule;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::replication::{Replication, ReplicationRule};
use cairn_state_machine::rows::session::Lease;
use cairn_state_machine::rows::target::{TargetKind, TargetRow};

use super::history::{Bucket, SESSION};
use super::*;

const TARGET: &str = "target";

impl Bucket {
    fn subscribe(&mut self, kind: TargetKind) {
        let config = if kind == TargetKind::S3 {
            let rules = vec![ReplicationRule { enabled: true, target: TARGET.into(), ..ReplicationRule::default() }];
            BucketConfig::Replication(Replication { role: String::new(), rules })
        } else {
            BucketConfig::Notification(vec![NotificationRule { target: TARGET.into(), ..NotificationRule::default() }])
        };
        self.commit(vec![
            Operation::Target(TARGET.into(), TargetChange::Add(TargetRow::new(kind, "http://a/b".into(), vec![]))),
            Operation::PutBucketConfig { id: self.id, config },
            Operation::TakeLease { lease: Lease::Events, session: SESSION },
        ]);
    }

    fn consumer(&self) -> ConsumerRow {
        ConsumerRow::get(&self.rows, &(self.id, TARGET.into())).unwrap().unwrap()
    }

    fn report(&mut self, progress: ConsumerProgress) {
        self.commit(vec![Operation::Consumer(self.id, TARGET.into(), ConsumerChange::Advance(Box::new(progress)))]);
    }

    /// Processes changes as a consumer does, until none is left. Returns the changed keys, with `!` for each gap.
    fn drain(&mut self) -> String {
        let mut seen = String::new();
        while let Some((_, row)) = consumers(&self.rows, None).unwrap().pop() {
            let (keys, to) = match pending(&self.rows, (self.id, TARGET, &row), row.cursor, 2).unwrap() {
                Pending::Changes { changes, next } => (changes.iter().map(|it| it.1.key.as_str()).collect(), next),
                Pending::Gap { next } => ("!".to_owned(), next),
                Pending::Idle | Pending::Revoked => break,
            };
            seen += &keys;
            self.report(ConsumerProgress { to, ..ConsumerProgress::new(&row) });
        }
        seen
    }
}

#[test]
fn consumer_gets_changes_and_gaps_in_order_also_after_its_bucket_is_deleted() {
    let mut bucket = Bucket::new();
    bucket.subscribe(TargetKind::Webhook);
    bucket.commit(["a", "b", "c"].map(|name| bucket.put(name, 0)).into());
    bucket.expire();
    assert_eq!(lag(&bucket.rows, (bucket.id, &bucket.consumer()), 2).unwrap().changes, 2);
    assert_eq!(bucket.drain(), "abc");
    bucket.commit(vec![bucket.put("a", 1)]);
    bucket.index.0 += 7 * 86_400;
    bucket.expire();
    assert!(lag(&bucket.rows, (bucket.id, &bucket.consumer()), 2).unwrap().in_gap);
    bucket.commit(vec![bucket.put("b", 1)]);
    let (recovered, began) = (LogPoint { index: bucket.index, time: WallTime(0) }, WallTime(0));
    bucket.index.0 += 1000;
    let recovery =
        RecoveryRow { generation: bucket.index, recovered, source: String::new(), began, finished: None, drill: None };
    put(&mut bucket.rows, &(), &recovery);
    bucket.commit(["a", "b", "c"].map(|name| bucket.delete(name, VersionChoice::Newest)).into());
    bucket.commit(vec![Operation::DeleteBucket { id: bucket.id }]);
    assert_eq!(bucket.drain(), "!b!abc");
    assert_eq!(consumers(&bucket.rows, None).unwrap(), []);
}

#[test]
fn target_that_no_longer_admits_the_bucket_gets_nothing() {
    let mut bucket = Bucket::new();
    bucket.subscribe(TargetKind::Webhook);
    let (name, row) = targets(&bucket.rows).unwrap().remove(0);
    let row = TargetRow { buckets: vec![BucketName::new("other").unwrap()], ..row };
    bucket.commit(vec![bucket.put("a", 0), Operation::Target(name, TargetChange::Replace(row.changed, row))]);
    assert_eq!(bucket.drain(), "");
}

#[test]
fn version_is_completed_only_after_the_cursor_or_the_comparison_has_passed_it() {
    use ReplicationStatus::{Completed, Failed, Pending};
    let statuses = |bucket: &Bucket| {
        ["a", "b", "c"].map(key).map(|key| {
            let row = newest(&bucket.rows, bucket.id, &key).unwrap().unwrap();
            replication_status(&bucket.rows, (bucket.id, &key), &row).unwrap().unwrap()
        })
    };
    let mut bucket = Bucket::new();
    bucket.commit(vec![bucket.put("a", 0), bucket.put("b", 0)]);
    bucket.subscribe(TargetKind::S3);
    bucket.commit(vec![bucket.put("c", 0)]);
    assert_eq!(statuses(&bucket), [Pending; 3]);
    let (row, to) = (bucket.consumer(), end_of(bucket.index));
    let step = ComparisonStep { id: row.configured, after: Some("a".into()), compared: 1, differences: Vec::new() };
    let failed = vec![FailureRow::new(key("c"), to, "refused".into())];
    bucket.report(ConsumerProgress { to, failed, comparison: Some(step), ..ConsumerProgress::new(&row) });
    assert_eq!(statuses(&bucket), [Completed, Pending, Failed]);
}
