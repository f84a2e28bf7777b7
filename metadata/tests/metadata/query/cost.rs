//! The rows read for a listing page depend on the page size, not on the bucket size.

use core::ops::ControlFlow;
use std::cell::Cell;

use bytes::Bytes;
use cairn_metadata::query::cursor::SCANNED_ROWS_MAX;
use cairn_state_machine::RowSource;
use cairn_state_machine::past::{AsOf, PastRows};
use cairn_state_machine::rows::history::{PastId, PastRow};

use super::history::listings;
use super::uploads::{id, row};
use super::*;

struct Counted {
    rows: MapRows,
    rows_read: Cell<usize>,
}

impl Counted {
    fn count_row(&self) {
        self.rows_read.set(self.rows_read.get() + 1);
    }
}

impl RowSource for Counted {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowError> {
        self.count_row();
        self.rows.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        self.rows.scan(from, to, &mut |key, value| {
            self.count_row();
            visit(key, value)
        })
    }
}

/// Keys under sixty prefixes, each with two versions and an upload.
fn bucket_with(keys_per_prefix: u64) -> Counted {
    let mut rows = MapRows::default();
    for prefix in 0..60 {
        for number in 0..keys_per_prefix {
            let name = key(&format!("{prefix:02}/{number:04}"));
            put(&mut rows, &(BUCKET, name.clone()), &object(9, false));
            put(&mut rows, &(BUCKET, name.clone(), at(4)), &OlderVersionRow(object(4, false)));
            put(&mut rows, &(BUCKET, name, id(5)), &row(5));
        }
    }
    Counted { rows, rows_read: Cell::new(0) }
}

/// The rows read for the first page of keys, of versions and of uploads.
fn first_pages(rows: &Counted, delimiter: Option<&str>, limit: usize) -> [usize; 3] {
    let (bucket, prefix) = (BUCKET, "");
    let cost = |listed: &dyn Fn() -> usize| {
        let before = rows.rows_read.get();
        assert_eq!(listed(), limit);
        rows.rows_read.get() - before
    };
    [
        cost(&|| {
            let request = ListRequest { bucket, prefix, delimiter, start_after: None, limit };
            list(rows, &request).unwrap().entries.len()
        }),
        cost(&|| {
            let request = VersionRequest { bucket, prefix, delimiter, start_after: None, limit };
            list_versions(rows, &request).unwrap().entries.len()
        }),
        cost(&|| {
            let request = UploadsRequest { bucket, prefix, delimiter, start_after: None, limit };
            list_uploads(rows, &request).unwrap().entries.len()
        }),
    ]
}

#[test]
fn page_cost_is_independent_of_bucket_size() {
    let (small, large) = (bucket_with(10), bucket_with(100));
    for (delimiter, factor) in [(None, 2), (Some("/"), 5)] {
        let costs = first_pages(&small, delimiter, 50);
        assert_eq!(costs, first_pages(&large, delimiter, 50), "{delimiter:?}");
        assert!(costs.iter().all(|rows| *rows <= factor * 50), "{delimiter:?}: {costs:?}");
    }
}

fn as_of(index: u64) -> AsOf {
    AsOf { bucket: BUCKET, index: LogIndex(index), administrator: false }
}

#[test]
fn cost_of_the_past_is_independent_of_overwrites() {
    let cost = |overwrites: u64| {
        let mut rows = MapRows::default();
        for index in 1..=overwrites {
            let past = PastRow { until: at(index + 1), payers: None, removed: true, row: object(index, false) };
            put(&mut rows, &(BUCKET, key("hot"), PastId { older: None, since: at(index) }), &past);
        }
        for (name, index) in [("a", 1), ("hot", overwrites + 1), ("z", 1)] {
            put(&mut rows, &(BUCKET, key(name)), &object(index, false));
        }
        let rows = Counted { rows, rows_read: Cell::new(0) };
        [2, overwrites / 2, overwrites - 1, overwrites + 1].map(|index| {
            let past = PastRows(&rows, as_of(index));
            let ((keys, versions), _) = listings(&past, BUCKET, ("", None, 10));
            assert_eq!(
                (&keys[1], versions.len()),
                (&ListEntry::Object { key: key("hot"), row: object(index, false) }, 3)
            );
            assert_eq!(newest(&past, BUCKET, &key("hot")).unwrap(), Some(object(index, false)));
            rows.rows_read.take()
        })
    };
    let costs = cost(100_000);
    assert_eq!(costs, cost(10));
    assert!(costs.iter().all(|rows| *rows <= 20), "{costs:?}");
}

#[test]
fn page_of_the_past_ends_after_many_keys_that_did_not_exist() {
    let mut rows = bucket_of(&[("z".to_owned(), false)].into());
    for number in 0..=SCANNED_ROWS_MAX {
        put(&mut rows, &(BUCKET, key(&number.to_string())), &object(9, false));
    }
    let ((keys, versions), pages) = listings(&PastRows(&rows, as_of(5)), BUCKET, ("", None, 10));
    assert_eq!((keys.len(), versions.len(), pages), (1, 1, [2, 2]));
}
