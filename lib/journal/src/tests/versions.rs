//! Tests with files from newer releases, other owners and other programs.

use super::*;
use crate::FileSystem as _;
use crate::format::{BLOCK_BYTES, Decoded, Footer, Newer, SegmentHeader, SegmentKey};

fn header() -> SegmentHeader {
    let key = SegmentKey { ordinal: 1, nonce: [7; 16] };
    SegmentHeader { key, owner: OWNER, segment_bytes: 1 << 20, created: WallTime(0) }
}

/// Changes a structure's version and recomputes its checksum.
fn set_version(bytes: &mut [u8], start: usize, version: u8, context: &str, parts: impl Fn(&[u8]) -> Vec<u8>) {
    bytes[start + 8] = version;
    let mut hasher = blake3::Hasher::new_derive_key(context);
    hasher.update(&parts(bytes));
    let summed = if context.contains("segment") || context.contains("envelope") { 64 } else { 80 };
    bytes[start + summed..start + summed + 16].copy_from_slice(&hasher.finalize().as_bytes()[..16]);
}

fn directory(bytes: &[u8]) -> FaultyFs {
    let files = disk(1);
    files.create_dir_all(&dir()).unwrap();
    files.create(&segment_path(1)).unwrap();
    overwrite(&files, &segment_path(1), 0, bytes);
    files
}

fn assert_rejected_as_newer(files: &FaultyFs, newest: u8) {
    let before = files.changes();
    let error = try_open(files, options(1, 1 << 20)).unwrap_err();
    assert!(
        matches!(error, JournalError::Newer { found, known, .. } if found == newest + 1 && known == newest),
        "{error}"
    );
    let expected =
        format!("format version is {}, but this release supports up to {newest}; run a newer release", newest + 1);
    assert!(error.to_string().ends_with(&expected), "{error}");
    assert_eq!(files.changes(), before, "nothing was changed");
}

#[test]
fn newer_segment_header_is_rejected() {
    let mut bytes = header().encode();
    set_version(&mut bytes, 0, 2, "cairn 2026 journal segment header v1", |bytes| bytes[..64].to_vec());
    assert_eq!(SegmentHeader::decode(&bytes, 1), Decoded::Newer(Newer { found: 2, known: 1 }));
    bytes.resize(1 << 20, 0);
    assert_rejected_as_newer(&directory(&bytes), 1);
}

#[test]
fn newer_footer_is_rejected() {
    let mut bytes = header().encode();
    let mut footer = Footer::encode(header().key, OWNER, BLOCK_BYTES, 0, &[]);
    let start = footer.len() - 96;
    set_version(&mut footer, start, 3, "cairn 2026 journal footer v1", |bytes| bytes[start..start + 80].to_vec());
    bytes.extend_from_slice(&footer);
    assert_rejected_as_newer(&directory(&bytes), 2);
}

#[test]
fn newer_group_and_record_are_rejected() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    let location = journal.append_group(vec![append(1, 100)]).unwrap()[0];
    drop(journal);
    let snapshot = files.snapshot();
    let mut bytes = vec![0; location.end() as usize];
    segment_file(&files, 1).read_exact_at(&mut bytes, 0).unwrap();

    let (group, entries) = (4096, 22 + 8);
    let mut newer = bytes.clone();
    set_version(&mut newer, group, 3, "cairn 2026 journal group header v1", |bytes| {
        [&bytes[group..group + 80], &bytes[group + 96..group + 96 + entries]].concat()
    });
    let files = FaultyFs::from_snapshot(1, FaultPlan::default(), snapshot.clone());
    overwrite(&files, &segment_path(1), 0, &newer);
    assert_rejected_as_newer(&files, 2);

    let (record, bound) = (location.offset as usize, 8 + 32);
    let mut newer = bytes.clone();
    set_version(&mut newer, record, 2, "cairn 2026 journal record envelope v1", |bytes| {
        [&bytes[record..record + 64], &bytes[record + 80..record + 80 + bound]].concat()
    });
    let files = FaultyFs::from_snapshot(1, FaultPlan::default(), snapshot);
    overwrite(&files, &segment_path(1), 0, &newer);
    assert_rejected_as_newer(&files, 1);
}

#[test]
fn journal_of_other_owner_is_rejected() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    journal.append_group(vec![append(1, 100)]).unwrap();
    let sealed = disk(1);
    let (mut other, ..) = try_open(&sealed, options(1, 64 * 1024)).unwrap();
    other.append_group((0..5).map(|n| append(n, 15_000)).collect()).unwrap();
    for files in [files, sealed] {
        let before = files.changes();
        let options = Options { owner: OwnerKind(*b"other\0\0\0"), ..options(1, 1 << 20) };
        let error = try_open(&files, options).unwrap_err();
        assert!(matches!(error, JournalError::Foreign { .. }), "{error}");
        assert!(error.to_string().ends_with("a journal of test, not of other"), "{error}");
        assert_eq!(files.changes(), before);
    }
}

#[test]
fn foreign_files_are_reported_and_left_alone() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    let location = journal.append_group(vec![append(1, 100)]).unwrap()[0];
    journal.close().unwrap();
    for (file, content) in [
        ("notes.txt", &b"mine"[..]),
        ("0000000009.segment", &[0x55; 10_000]),
        ("0000000010.segment", &[0x55; 100]),
        ("12.segment", b""),
    ] {
        files.create(&dir().join(file)).unwrap();
        overwrite(&files, &dir().join(file), 0, content);
    }
    files.create_dir_all(&dir().join("0000000011.segment")).unwrap();
    for _ in 0..2 {
        let (mut journal, recovery, recorder) = open(&files);
        assert_eq!(recovery.foreign, ["0000000011.segment", "12.segment", "notes.txt"]);
        assert_eq!(recovery.segments_unknown, 2);
        assert!(recorder.found.contains_key(&name(1)));
        assert_eq!(recorder.damage, []);
        check_record(&journal, location, 1, 100);
        let other = journal.append_group(vec![append(2, 700_000)]).unwrap()[0];
        journal.punch(other, &name(2)).unwrap();
        journal.close().unwrap();
    }
    let file = files.open(&dir().join("0000000009.segment")).unwrap();
    assert_eq!(file.len().unwrap(), 10_000);
    assert!(files.open(&dir().join("notes.txt")).is_ok());
}

#[test]
fn unused_segment_is_removed() {
    let torn = |keep: usize| {
        let mut bytes = header().encode();
        bytes[keep..].fill(0);
        bytes.resize(1 << 20, 0);
        bytes
    };
    for bytes in [vec![], torn(0), torn(13), torn(40), torn(4096)] {
        let files = directory(&bytes);
        let (_, recovery, _) = open(&files);
        assert_eq!((recovery.segments_removed, recovery.segments_unknown), (1, 0), "{} bytes", bytes.len());
        files.crash();
        assert_eq!(files.list(&dir()).unwrap(), []);
    }
}
