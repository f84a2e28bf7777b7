//! Compares key listings with a brute-force model.

use super::*;

fn model(keys: &BTreeMap<String, bool>, prefix: &str, delimiter: Option<&str>) -> Vec<String> {
    let mut listed: Vec<String> = Vec::new();
    for key in keys.iter().filter(|(key, marker)| key.starts_with(prefix) && !**marker).map(|(key, _)| key) {
        let delimiter = delimiter.filter(|delimiter| !delimiter.is_empty());
        let folded = delimiter.and_then(|delimiter| {
            let at = key[prefix.len()..].find(delimiter)?;
            Some(format!("P{}", &key[..prefix.len() + at + delimiter.len()]))
        });
        let entry = folded.unwrap_or_else(|| format!("K{key}"));
        if listed.last() != Some(&entry) {
            listed.push(entry);
        }
    }
    listed
}

fn listed(page: &ListPage) -> Vec<String> {
    page.entries
        .iter()
        .map(|entry| match entry {
            ListEntry::Object { key, .. } => format!("K{}", key.as_str()),
            ListEntry::CommonPrefix(prefix) => format!("P{prefix}"),
        })
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn paged_listing_matches_model(
        keys in keys(), prefix in text(0..3), delimiter in prop::option::of(text(0..3)), limit in 1usize..9,
    ) {
        let rows = bucket_of(&keys);
        let delimiter = delimiter.as_deref();
        let expected = model(&keys, &prefix, delimiter);
        let mut start_after = None;
        let mut all = Vec::new();
        loop {
            let request = ListRequest { bucket: BUCKET, prefix: &prefix, delimiter, start_after, limit };
            let page = list(&rows, &request).unwrap();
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
    fn listing_starts_after_any_key(
        keys in keys(), prefix in text(0..3), start in text(1..5), delimiter in prop::option::of(text(1..2)),
    ) {
        let rows = bucket_of(&keys);
        let mut request = ListRequest {
            bucket: BUCKET,
            prefix: &prefix,
            delimiter: delimiter.as_deref(),
            start_after: Some(ListStart::Key(start.clone())),
            limit: 1000,
        };
        let later: BTreeMap<String, bool> = keys.clone().into_iter().filter(|(key, _)| *key > start).collect();
        prop_assert_eq!(listed(&list(&rows, &request).unwrap()), model(&later, &prefix, delimiter.as_deref()));
        request.start_after = Some(ListStart::CommonPrefix(start.clone()));
        let later: BTreeMap<String, bool> =
            keys.into_iter().filter(|(key, _)| *key > start && !key.starts_with(&start)).collect();
        prop_assert_eq!(listed(&list(&rows, &request).unwrap()), model(&later, &prefix, delimiter.as_deref()));
    }
}

#[test]
fn zero_limit_returns_empty_page() {
    let rows = bucket_of(&BTreeMap::from([("a".to_owned(), false)]));
    let request = ListRequest { bucket: BUCKET, prefix: "", delimiter: None, start_after: None, limit: 0 };
    assert_eq!(list(&rows, &request).unwrap(), ListPage::default());
}

#[test]
fn long_run_of_delete_markers_ends_page_with_continuation() {
    let mut keys: BTreeMap<String, bool> = (0..40_000).map(|n| (format!("{n:05}"), true)).collect();
    keys.insert("00003".into(), false);
    keys.insert("z".into(), false);
    let rows = bucket_of(&keys);
    let (mut start_after, mut all, mut pages) = (None, Vec::new(), 0);
    loop {
        let request = ListRequest { bucket: BUCKET, prefix: "", delimiter: None, start_after, limit: 1000 };
        let page = list(&rows, &request).unwrap();
        all.extend(listed(&page));
        pages += 1;
        start_after = page.next;
        if start_after.is_none() {
            break;
        }
    }
    assert_eq!(all, ["K00003", "Kz"]);
    assert_eq!(pages, 3);
}
