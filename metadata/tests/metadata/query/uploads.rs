//! Compares listings of uploads and parts with brute-force models.

use std::collections::BTreeSet;

use cairn_state_machine::rows::upload::{PartRow, UploadId, UploadRow};

use super::*;

pub(super) fn row(initiated: u64) -> UploadRow {
    UploadRow {
        initiated: WallTime(initiated).into(),
        initiator: "me".into(),
        profile: ProfileId::STANDARD,
        headers: ContentHeaders::default(),
        metadata: vec![],
        tags: None,
        checksum: None,
        lock: None,
        acl: None,
        encryption: None,
        writer: None,
    }
}

pub(super) fn id(index: u64) -> UploadId {
    UploadId(at(index))
}

/// Builds these uploads, and others in the adjacent buckets.
fn uploads_of(uploads: &BTreeSet<(String, u64)>) -> MapRows {
    let mut rows = MapRows::default();
    for (text, index) in uploads {
        put(&mut rows, &(BUCKET, key(text), id(*index)), &row(*index));
    }
    for neighbour in [BucketId(BUCKET.0 - 1), BucketId(BUCKET.0 + 1)] {
        for text in ["a", "a/", "\u{10FFFF}", "\0"] {
            put(&mut rows, &(neighbour, key(text), id(1)), &row(1));
        }
    }
    rows
}

fn uploads() -> impl Strategy<Value = BTreeSet<(String, u64)>> {
    prop::collection::btree_set((text(1..5), 0u64..4), 0..50)
}

fn model<'a>(
    uploads: impl IntoIterator<Item = &'a (String, u64)>,
    prefix: &str,
    delimiter: Option<&str>,
) -> Vec<String> {
    let mut listed: Vec<String> = Vec::new();
    for (key, upload) in uploads.into_iter().filter(|(key, _)| key.starts_with(prefix)) {
        let folded = delimiter.filter(|delimiter| !delimiter.is_empty()).and_then(|delimiter| {
            let at = key[prefix.len()..].find(delimiter)?;
            Some(format!("P{}", &key[..prefix.len() + at + delimiter.len()]))
        });
        let entry = folded.unwrap_or_else(|| format!("K{key} {upload}"));
        if listed.last() != Some(&entry) {
            listed.push(entry);
        }
    }
    listed
}

fn listed(page: &UploadsPage) -> Vec<String> {
    let show = |entry: &UploadsEntry| match entry {
        UploadsEntry::Upload { key, upload, row } => {
            assert_eq!(row.initiated.displayed().0, upload.0.index.0);
            format!("K{} {}", key.as_str(), upload.0.index.0)
        }
        UploadsEntry::CommonPrefix(prefix) => format!("P{prefix}"),
    };
    page.entries.iter().map(show).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn paged_uploads_match_model(
        uploads in uploads(), prefix in text(0..3), delimiter in prop::option::of(text(0..3)), limit in 1usize..9,
    ) {
        let rows = uploads_of(&uploads);
        let delimiter = delimiter.as_deref();
        let expected = model(&uploads, &prefix, delimiter);
        let (mut start_after, mut all) = (None, Vec::new());
        loop {
            let request = UploadsRequest { bucket: BUCKET, prefix: &prefix, delimiter, start_after, limit };
            let page = list_uploads(&rows, &request).unwrap();
            prop_assert!(page.entries.len() <= limit);
            prop_assert!(page.next.is_none() || page.entries.len() == limit);
            all.extend(listed(&page));
            start_after = page.next;
            if start_after.is_none() {
                break;
            }
            prop_assert!(all.len() < expected.len(), "a continuation must lead to more entries");
        }
        prop_assert_eq!(all, expected);
    }

    #[test]
    fn listing_starts_after_any_key_or_upload(
        uploads in uploads(), prefix in text(0..3), start in text(1..5), upload in 0u64..5,
        delimiter in prop::option::of(text(1..2)),
    ) {
        let rows = uploads_of(&uploads);
        let delimiter = delimiter.as_deref();
        let listed = |start_after| {
            let request = UploadsRequest { bucket: BUCKET, prefix: &prefix, delimiter, start_after, limit: 1000 };
            listed(&list_uploads(&rows, &request).unwrap())
        };
        let later = |kept: &dyn Fn(&(String, u64)) -> bool| {
            model(uploads.iter().filter(|upload| kept(upload)), &prefix, delimiter)
        };
        prop_assert_eq!(listed(Some(UploadsStart::Key(start.clone()))), later(&|(key, _)| *key > start));
        let position = (start.clone(), upload);
        let marker = UploadsStart::Upload { key: start.clone(), upload: id(upload) };
        prop_assert_eq!(listed(Some(marker)), later(&|upload| *upload > position));
        let folded = later(&|(key, _)| *key > start && !key.starts_with(&start));
        prop_assert_eq!(listed(Some(UploadsStart::CommonPrefix(start.clone()))), folded);
    }

    #[test]
    fn parts_are_listed_in_pages(
        numbers in prop::collection::btree_set(1u16..40, 0..20), start in 0u16..45, limit in 1usize..6,
    ) {
        let mut rows = MapRows::default();
        for upload in [id(6), id(7), id(8)] {
            // The adjacent uploads have different part numbers.
            for number in numbers.iter().map(|number| if upload == id(7) { *number } else { number + 500 }) {
                let content = Content::Ranges(vec![]);
                let version = at(u64::from(number));
                let part =
                    PartRow { version, modified: WallTime(1), size: 0, md5: [0; 16], checksum: None, content };
                put(&mut rows, &(upload, number), &part);
            }
        }
        let (mut position, mut all) = (start, Vec::new());
        loop {
            let (parts, more) = upload_parts(&rows, id(7), position, limit).unwrap();
            prop_assert!(parts.len() <= limit && (!more || parts.len() == limit));
            for (number, part) in &parts {
                prop_assert_eq!(part.version, at(u64::from(*number)));
            }
            all.extend(parts.iter().map(|(number, _)| *number));
            if !more {
                break;
            }
            position = *all.last().unwrap();
        }
        prop_assert_eq!(all, numbers.into_iter().filter(|number| *number > start).collect::<Vec<_>>());
    }
}

#[test]
fn upload_and_part_are_found_by_full_key() {
    let mut rows = uploads_of(&BTreeSet::from([("a".to_owned(), 3)]));
    assert_eq!(upload(&rows, BUCKET, &key("a"), id(3)).unwrap(), Some(row(3)));
    assert_eq!(upload(&rows, BUCKET, &key("a"), id(2)).unwrap(), None);
    assert_eq!(upload(&rows, BUCKET, &key("b"), id(3)).unwrap(), None);
    let content = Content::Ranges(vec![]);
    let part = PartRow { version: at(9), modified: WallTime(1), size: 0, md5: [0; 16], checksum: None, content };
    put(&mut rows, &(id(3), 2), &part);
    assert_eq!(upload_part(&rows, id(3), 2).unwrap(), Some(part));
    assert_eq!(upload_part(&rows, id(3), 1).unwrap(), None);
    let nothing = UploadsRequest { bucket: BUCKET, prefix: "", delimiter: None, start_after: None, limit: 0 };
    assert_eq!(list_uploads(&rows, &nothing).unwrap(), UploadsPage::default());
    // A corrupt row is an error, not a shorter list.
    rows.apply([(PartRow::key(&(id(3), 5)), Some(vec![1, 0xFF].into()))]);
    assert!(matches!(upload_parts(&rows, id(3), 0, 9), Err(RowError::Corrupt { .. })));
}

#[test]
fn uploads_of_migrations_are_hidden_from_clients() {
    let mut rows = uploads_of(&BTreeSet::from([("b".to_owned(), 1), ("c/2".to_owned(), 1)]));
    let hidden = UploadRow { initiator: MIGRATION_INITIATOR.into(), ..row(1) };
    for (text, count) in [("a/1", 1), ("c/1", 1500), ("d", 1)] {
        for index in 1..=count {
            put(&mut rows, &(BUCKET, key(text), id(index)), &hidden);
        }
    }
    let request = UploadsRequest { bucket: BUCKET, prefix: "", delimiter: Some("/"), start_after: None, limit: 9 };
    assert_eq!(listed(&list_uploads(&rows, &request).unwrap()), ["Pa/", "Kb 1", "Pc/", "Kd 1"]);
    // The first page ends among the hidden uploads of `c/1`.
    let first = list_client_uploads(&rows, &request).unwrap();
    assert_eq!(listed(&first), ["Kb 1"]);
    let second = list_client_uploads(&rows, &UploadsRequest { start_after: first.next, limit: 1, ..request }).unwrap();
    assert_eq!(listed(&second), ["Pc/"]);
    assert_eq!(second.next, None);
}
