//! Compares version listings with a brute-force model.

use super::*;

/// Keys with the indexes of their versions, newest first.
fn histories() -> impl Strategy<Value = BTreeMap<String, Vec<u64>>> {
    let versions = prop::collection::btree_set(1u64..1000, 1..5).prop_map(|set| set.into_iter().rev().collect());
    prop::collection::btree_map(text(1..5), versions, 0..30)
}

fn rows_of(histories: &BTreeMap<String, Vec<u64>>) -> MapRows {
    let mut rows = bucket_of(&BTreeMap::new());
    for (text, versions) in histories {
        put(&mut rows, &(BUCKET, key(text)), &object(versions[0], versions[0] % 3 == 0));
        for &index in &versions[1..] {
            put(&mut rows, &(BUCKET, key(text), at(index)), &OlderVersionRow(object(index, index % 3 == 0)));
        }
    }
    rows
}

fn model(histories: &BTreeMap<String, Vec<u64>>, prefix: &str, delimiter: Option<&str>) -> Vec<String> {
    let mut listed: Vec<String> = Vec::new();
    for (key, versions) in histories.iter().filter(|(key, _)| key.starts_with(prefix)) {
        let folded = delimiter.filter(|delimiter| !delimiter.is_empty()).and_then(|delimiter| {
            let at = key[prefix.len()..].find(delimiter)?;
            Some(format!("P{}", &key[..prefix.len() + at + delimiter.len()]))
        });
        match folded {
            Some(folded) if listed.last() == Some(&folded) => {}
            Some(folded) => listed.push(folded),
            None => {
                let version = |(place, index): (usize, &u64)| format!("K{key} {index} {}", place == 0);
                listed.extend(versions.iter().enumerate().map(version));
            }
        }
    }
    listed
}

fn listed(page: &VersionPage) -> Vec<String> {
    let show = |entry: &VersionEntry| match entry {
        VersionEntry::Version { key, row, latest } => format!("K{} {} {latest}", key.as_str(), row.version.index),
        VersionEntry::CommonPrefix(prefix) => format!("P{prefix}"),
    };
    page.entries.iter().map(show).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn paged_versions_match_model(
        histories in histories(), prefix in text(0..3), delimiter in prop::option::of(text(0..2)), limit in 1usize..7,
    ) {
        let rows = rows_of(&histories);
        let delimiter = delimiter.as_deref();
        let expected = model(&histories, &prefix, delimiter);
        let (mut start_after, mut all) = (None, Vec::new());
        loop {
            let request = VersionRequest { bucket: BUCKET, prefix: &prefix, delimiter, start_after, limit };
            let page = list_versions(&rows, &request).unwrap();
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
    fn listing_starts_after_any_version(histories in histories(), start in text(1..4), index in 1u64..1000) {
        let rows = rows_of(&histories);
        let list_after = |start_after| {
            let start_after = Some(start_after);
            list_versions(&rows, &VersionRequest { bucket: BUCKET, prefix: "", delimiter: None, start_after, limit: 999 })
        };
        let later = |keep: &dyn Fn(&str) -> bool| -> BTreeMap<String, Vec<u64>> {
            histories.clone().into_iter().filter(|(key, _)| keep(key)).collect()
        };
        let page = list_after(VersionStart::Key(start.clone())).unwrap();
        prop_assert_eq!(listed(&page), model(&later(&|key| key > start.as_str()), "", None));
        // After a version come the key's older versions, then all greater keys.
        let page = list_after(VersionStart::Version { key: start.clone(), version: at(index) }).unwrap();
        let versions = histories.get(&start).map_or(&[][..], |versions| &versions[1..]);
        let mut expected: Vec<String> =
            versions.iter().filter(|&&older| older < index).map(|older| format!("K{start} {older} false")).collect();
        expected.extend(model(&later(&|key| key > start.as_str()), "", None));
        prop_assert_eq!(listed(&page), expected);
    }
}
