//! The audit accepts consistent rows at any step size and identifies each incorrect count.

use cairn_core::{BucketId, DriveId, ExtentId, StripeId};
use cairn_state_machine::MapRows;
use cairn_state_machine::audit::{Audit, AuditReport};
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, Usage};
use cairn_state_machine::rows::extent::{CompressionLedgerRow, ExtentPlace, ExtentRow};
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::inline::InlineLedgerRow;
use cairn_state_machine::rows::limit::HistoryUsageRow;
use cairn_state_machine::rows::manifest::ManifestId;
use cairn_state_machine::rows::object::{Content, ExtentRange};
use cairn_state_machine::rows::owner::OwnerRow;
use cairn_state_machine::rows::stripe::StripeLiveRow;
use cairn_state_machine::rows::topology::DriveLedgerRow;
use cairn_state_machine::rows::upload::BucketUploadsRow;

use crate::check::{BUCKET, add_past, consistent_rows, history, key, object, put, write};

pub(crate) fn audit(rows: &MapRows, step: usize) -> AuditReport {
    let mut audit = Audit::default();
    while !audit.step(rows, step).unwrap() {}
    audit.finish()
}

#[test]
fn consistent_rows_pass_at_any_step_size() {
    let rows = consistent_rows();
    let balance = audit(&rows, 1);
    assert_eq!(balance.mismatches, []);
    assert_eq!(balance, audit(&rows, 3));
    assert_eq!(balance, audit(&rows, 1000));
    assert_eq!((balance.rows, balance.stripes, balance.extents), (rows.0.len() as u64, 1, 1));
    let (name, ledger) = &balance.buckets[&BUCKET];
    assert_eq!(name.as_ref().unwrap().as_str(), "bucket");
    assert_eq!(*ledger, BucketLedgerRow { objects: 1, versions: 1, bytes: 10 });
    assert_eq!(balance.drives[&DriveId(2)].bytes, 64);
    assert_eq!(audit(&MapRows::default(), 5), AuditReport::default());
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of wrong counts")]
fn each_wrong_count_is_reported() {
    let extent = ExtentId { write: write(1), ordinal: 0 };
    let stripe = StripeId(write(1));
    let row = move |references| {
        let place = ExtentPlace::Stripe { stripe, offset: 0 };
        ExtentRow {
            place,
            length: 10,
            references,
            profile: cairn_state_machine::rows::profile::ProfileId::STANDARD,
            frames: None,
            copy: None,
        }
    };
    type Break = Box<dyn Fn(&mut MapRows)>;
    let breaks: Vec<(&str, Break)> = vec![
        ("bucket bucket", Box::new(|rows| put(rows, &BUCKET, BucketLedgerRow { objects: 2, versions: 1, bytes: 10 }))),
        ("bucket bucket", Box::new(|rows| put(rows, &BUCKET, BucketLedgerRow { objects: 1, versions: 1, bytes: 11 }))),
        ("bucket 0000000000000009", Box::new(|rows| put(rows, &BucketId(9), BucketLedgerRow::default()))),
        (
            "drive 0000000000000001",
            Box::new(|rows| put(rows, &DriveId(1), DriveLedgerRow { chunks: 2, bytes: 64, ..Default::default() })),
        ),
        (
            "drive 0000000000000001",
            Box::new(|rows| {
                let ledger =
                    DriveLedgerRow { chunks: 1, bytes: 64, garbage_chunks: 1, garbage_bytes: 5, abandoned: None };
                put(rows, &DriveId(1), ledger);
            }),
        ),
        ("usage of account or user", Box::new(|rows| put(rows, &EntityId(1 << 63), Usage { bytes: 1, objects: 1 }))),
        ("inline extents", Box::new(|rows| put(rows, &(), InlineLedgerRow { extents: 1, bytes: 1 }))),
        (
            "compressed extents",
            Box::new(|rows| put(rows, &(), CompressionLedgerRow { logical_bytes: 2, stored_bytes: 1 })),
        ),
        ("references to extent", Box::new(move |rows| put(rows, &extent, row(2)))),
        ("references to extent", Box::new(move |rows| rows.apply([(ExtentRow::key(&extent), None)]))),
        (
            "references to manifest",
            Box::new(|rows| put(rows, &key("a"), object(7, 10, Content::Manifest(ManifestId(write(4)))))),
        ),
        (
            "extents in stripe",
            Box::new(move |rows| put(rows, &stripe, StripeLiveRow { extents: 2, bytes: 10, copied: None })),
        ),
        (
            "live bytes in stripe",
            Box::new(move |rows| put(rows, &stripe, StripeLiveRow { extents: 1, bytes: 9, copied: None })),
        ),
        (
            "version",
            Box::new(move |rows| {
                let ranges = vec![ExtentRange { extent, offset: 0, length: 9 }];
                put(rows, &key("a"), object(7, 10, Content::Ranges(ranges)));
            }),
        ),
        (
            "buckets of owner me",
            Box::new(|rows| put(rows, &"me".to_owned(), OwnerRow { buckets: 2, bucket_limit: None })),
        ),
        (
            "uploads to bucket bucket",
            Box::new(|rows| put(rows, &BUCKET, BucketUploadsRow { uploads: 1, bytes: 0, parts: 0 })),
        ),
        ("indexed ids", Box::new(|rows| put(rows, &key("b"), crate::formats::foreign_ids::marker()))),
        ("users of target site", Box::new(|rows| put(rows, &"site".to_owned(), crate::formats::consumers::target()))),
        (
            "failures of bucket bucket",
            Box::new(|rows| put(rows, &(BUCKET, "site".into()), crate::formats::consumers::consumer())),
        ),
        ("references to extent", Box::new(|rows| add_past(rows, 3, 7))),
        (
            "history of account or user 100000000001",
            Box::new(|rows| put(rows, &EntityId(100_000_000_001), HistoryUsageRow { bytes: 1 })),
        ),
        ("history of bucket bucket", Box::new(|rows| add_past(rows, 3, 7))),
        ("history of bucket bucket", Box::new(|rows| put(rows, &BUCKET, HistoryRow { change_bytes: 1, ..history() }))),
        ("history of bucket bucket", Box::new(|rows| put(rows, &BUCKET, HistoryRow { pins: 1, ..history() }))),
    ];
    for (subject, break_it) in breaks {
        let mut rows = consistent_rows();
        break_it(&mut rows);
        for step in [2, 1000] {
            let found = audit(&rows, step).mismatches;
            assert!(found.iter().any(|imbalance| imbalance.subject.starts_with(subject)), "{subject}: {found:?}");
        }
    }
}

#[test]
fn only_the_wrong_count_among_thousands_is_reported() {
    let mut rows = consistent_rows();
    let extent = |n: u64| ExtentId { write: write(100 + n), ordinal: 7 };
    for n in 0..3000 {
        let place = ExtentPlace::Inline { bytes: vec![1].into(), hash: *blake3::hash(&[1]).as_bytes() };
        let references = if n == 1234 { 3 } else { 1 };
        let row = ExtentRow {
            place,
            length: 1,
            references,
            profile: cairn_state_machine::rows::profile::ProfileId::STANDARD,
            frames: None,
            copy: None,
        };
        put(&mut rows, &extent(n), row);
        let ranges = vec![ExtentRange { extent: extent(n), offset: 0, length: 1 }];
        put(&mut rows, &key(&format!("k{n}")), object(1000 + n, 1, Content::Ranges(ranges)));
    }
    put(&mut rows, &BUCKET, BucketLedgerRow { objects: 3001, versions: 3001, bytes: 3010 });
    put(&mut rows, &(), InlineLedgerRow { extents: 3000, bytes: 3000 });
    let found = audit(&rows, 128).mismatches;
    let [wrong] = &found[..] else { panic!("{found:?}") };
    assert_eq!(wrong.subject, format!("references to extent {}", extent(1234)));
    assert_eq!((wrong.recorded.as_str(), wrong.counted.as_str()), ("3", "1"));
}
