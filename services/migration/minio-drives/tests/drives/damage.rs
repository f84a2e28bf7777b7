//! Missing, misplaced and damaged drives and files.

use crate::*;

const PAIRS: [[&str; 2]; 6] = [["d1", "d2"], ["d1", "d3"], ["d1", "d4"], ["d2", "d3"], ["d2", "d4"], ["d3", "d4"]];

#[test]
fn any_two_of_four_drives_are_enough() {
    for pair in PAIRS {
        let source = Source::fixture("2025");
        let opened_before = source.open();
        pair.iter().for_each(|drive| source.delete(drive));
        assert_eq!(source.open().layout().missing.len(), 2);
        for drives in [opened_before, source.open()] {
            assert_eq!(keys(&drives, "", None), ["copied", "parts"]);
            assert_eq!(get(&drives, "copied"), Ok(Some(content(SMALL))));
            assert_eq!(get(&drives, "parts"), Ok(Some(content(SMALL))));
            assert_eq!(get(&drives, "absent"), Ok(None));
        }
    }
}

#[test]
fn damage_is_decoded_around_up_to_the_parity() {
    for (is_shard, reason) in [(true, "wrong checksum"), (false, "xl.meta is damaged")] {
        let source = Source::fixture("2025");
        let path = if is_shard { format!("{}/part.3", source.data_directory()) } else { "parts/xl.meta".into() };
        let flip = |drive| source.edit(&format!("{drive}/bucket/{path}"), |file| file[40] ^= 1);
        for pair in PAIRS {
            pair.into_iter().for_each(flip);
            assert_eq!(get(&source.open(), "parts"), Ok(Some(content(SMALL))));
            pair.into_iter().for_each(flip);
        }
        ["d1", "d2", "d3"].into_iter().for_each(flip);
        assert_unreadable(get(&source.open(), "parts"), reason);
    }
}

#[test]
fn shards_on_the_wrong_drives_are_not_used() {
    for [first, second] in PAIRS {
        let source = Source::fixture("2025");
        let [first, second] = [first, second].map(|drive| source.path(&format!("{drive}/bucket/parts")));
        for (from, to) in [(&first, &source.path("swap")), (&second, &first), (&source.path("swap"), &second)] {
            fs::rename(from, to).unwrap();
        }
        assert_eq!(get(&source.open(), "parts"), Ok(Some(content(SMALL))));
    }
}

#[test]
fn single_record_is_a_leftover_unless_other_drives_have_its_data() {
    let source = Source::fixture("2025");
    (1..4).for_each(|drive| source.delete(&format!("d{drive}/bucket/parts/xl.meta")));
    assert_unreadable(get(&source.open(), "parts"), "too few copies");
    (1..4).for_each(|drive| source.delete(&format!("d{drive}/bucket/parts")));
    let key = source.open().key("bucket", "parts").unwrap();
    assert!(key.versions.is_empty() && key.has_leftovers);
}

#[test]
fn emptied_drives_are_no_evidence_of_absence() {
    let source = Source::fixture("2025");
    let drives = source.open();
    ["d1", "d2/bucket", "d3/.minio.sys"].iter().for_each(|path| source.delete(path));
    assert_unavailable(get(&drives, "absent"), "d2 is missing");
    assert_unavailable(drives.walk("bucket", "", None).next().unwrap(), "no quorum");
    source.delete("d2");
    assert_unavailable(drives.buckets(), "no quorum");
    assert_unavailable(source.open_with(secrets()), "d3 (it has no .minio.sys)");
}

#[test]
fn replaced_drive_shows_absence_only_after_it_is_healed() {
    let source = Source::fixture("2021");
    let drives = source.open();
    source.write("d2/.minio.sys/buckets/.healing.bin", b"\x81\xa8Finished\xc2");
    assert_unavailable(get(&drives, "absent"), "d2 is missing or incomplete");
    source.write("d2/.minio.sys/buckets/.healing.bin", b"\x81\xa8Finished\xc3");
    assert_eq!(get(&drives, "absent"), Ok(None));
}

#[test]
fn wrong_list_of_drives_is_refused() {
    let [source, other] = ["2025", "2021"].map(Source::fixture);
    let open = |extra| Drives::open(&[children(source.0.path()), vec![extra]].concat(), secrets());
    assert_unavailable(open(source.path("d1")), "the same drive");
    assert_unavailable(open(other.path("d2")), "different MinIO deployments");
    assert_unavailable(open(source.path("d5")), "a pool may be missing");
    assert_unavailable(Drives::open(&[source.path("")], secrets()), "d1 is a MinIO drive");
}

#[test]
fn unreadable_list_of_pools_is_reported() {
    let source = Source::fixture("2021");
    source.write("d2/.minio.sys/pool.bin/xl.meta", b"");
    assert!(source.open().layout().to_string().contains("list of pools"));
}

#[test]
fn added_pool_may_lack_a_bucket() {
    let source = Source::fixture("2025");
    let id = source.open().layout().deployment.clone();
    let format = serde_json::json!({"format": "xl", "id": id, "xl": {"version": "3", "this": "e", "sets": [["e"]]}});
    source.write("e1/.minio.sys/format.json", format.to_string().as_bytes());
    assert_eq!(source.open().layout().pools, 2);
    assert_eq!(get(&source.open(), "parts"), Ok(Some(content(SMALL))));
    assert_eq!(keys(&source.open(), "", None), ["copied", "parts"]);
}

#[test]
fn damaged_settings_and_identities_are_errors() {
    let source = Source::fixture("single");
    source.write("d1/.minio.sys/buckets/bucket/.metadata.bin/xl.meta", b"");
    source.write("d1/.minio.sys/config/iam/policies/deny/policy.json/xl.meta", b"");
    assert_unreadable(source.open().bucket_settings("bucket"), ".metadata.bin");
    assert_unreadable(source.open().identities(), "deny/policy.json");
}

#[test]
fn hostile_and_legacy_metadata_is_unreadable() {
    let source = Source::fixture("single");
    for body in [vec![0x91; 100_000], vec![0xdf; 100]] {
        source.write("d1/bucket/key/xl.meta", &[b"XL2 1   ", &body[..]].concat());
        assert_unreadable(get(&source.open(), "key"), "damaged");
    }
    fs::File::create(source.path("d1/bucket/key/xl.meta")).unwrap().set_len(1 << 30).unwrap();
    assert_unreadable(get(&source.open(), "key"), "limit");
    source.write("d1/bucket/old/xl.json", b"{}");
    assert_unreadable(get(&source.open(), "old"), "xl.json");
}

#[test]
fn file_that_changes_during_a_read_is_an_error() {
    let source = Source::plain(&[]);
    source.write("d1/bucket/key", &vec![0; 2 << 20]);
    let drives = source.open();
    let mut reader = drives.read(&drives.key("bucket", "key").unwrap().versions[0], 0..2 << 20).unwrap();
    reader.next().unwrap().unwrap();
    source.edit("d1/bucket/key", |file| file.push(1));
    assert_eq!(Vec::from_iter(reader), [Err(Error::Changed)]);
}
