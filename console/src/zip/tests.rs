//! Tests of paths and of whole archives. Python's `zipfile` is the independent reader.

use std::io::Write as _;
use std::process::Command;

use super::*;

fn add(writer: &mut Writer, key: &str, data: &[u8], out: &mut Vec<u8>) {
    let mut entry = writer.begin(key, data.len() as u64, 0, out);
    entry.write(data, out);
    writer.end(entry, out).unwrap();
}

fn assert_paths(expected: &[(&str, &str)]) {
    let mut names = Names::reserving(REPORT_NAME);
    for (key, path) in expected {
        assert_eq!(names.assign(key, false), *path);
    }
}

#[test]
fn paths_stay_within_their_folder() {
    assert_paths(&[
        ("../.././x", ".._/.._/._/x"),
        ("/etc//passwd", "_/etc/_/passwd"),
        ("C:\\..\\x", "C__.._x"),
        (".. /..／x", ".. _/.._x"),
        ("..¥x/5¥ each", ".._x/5¥ each"),
        ("nul .tar.gz/COM¹/com10", "_nul .tar.gz/_COM¹/com10"),
        ("a\0\n\u{202e}b.", "a___b._"),
        ("data/", "data/_"),
        (".config/ü 100%.txt", ".config/ü 100%.txt"),
    ]);
}

#[test]
fn paths_differ_on_every_filesystem() {
    let long = "é".repeat(200);
    assert_paths(&[
        ("A.txt", "A.txt"),
        ("PROGRA~1.TXT", "PROGRA_1.TXT"),
        ("a (2).txt", "a (2).txt"),
        ("a.txt", "a (3).txt"),
        ("b", "b"),
        ("b/1", "b (4)/1"),
        ("b/2", "b (4)/2"),
        ("cairn-report.txt", "cairn-report (5).txt"),
        ("d/:", "d/_"),
        ("d/_", "d/_ (2)"),
        ("e/e\u{301}ss", "e/e\u{301}ss"),
        ("e/Éẞ", "e/Éẞ (2)"),
        (&format!("f/{long}1.jpg"), &format!("f/{}_.jpg", &long[..250])),
        (&format!("f/{long}2.jpg"), &format!("f/{} (2).jpg", &long[..246])),
    ]);
}

#[test]
fn collision_is_found_in_a_large_folder() {
    let mut names = Names::reserving(REPORT_NAME);
    for number in 0..40_000 {
        names.assign(&format!("A{number}"), true);
    }
    assert_eq!(names.assign("a0", true), "a0 (2)");
}

#[test]
fn directory_ignores_new_keys_and_fails_without_an_old_one() {
    let archive = |listed: &[&str]| {
        let mut writer = Writer::new();
        let mut out = Vec::new();
        add(&mut writer, "b", b"1", &mut out);
        add(&mut writer, "d", b"2", &mut out);
        let mut directory = writer.finish(0, &mut out);
        listed.iter().for_each(|key| directory.add(key, &mut out));
        directory.finish(&mut out).map(|()| out)
    };
    assert_eq!(archive(&["B", "b", "c", "d", "e"]).unwrap(), archive(&["b", "d"]).unwrap());
    assert_eq!(archive(&["b"]), Err(ZipError::KeysChanged));
    assert_eq!(archive(&["c", "d"]), Err(ZipError::KeysChanged));
}

#[test]
fn short_object_fails_the_archive() {
    let mut writer = Writer::new();
    let entry = writer.begin("a", 1, 0, &mut Vec::new());
    assert_eq!(writer.end(entry, &mut Vec::new()), Err(ZipError::WrongSize));
}

#[test]
fn report_is_bounded_and_counts_everything() {
    let mut report = Report::default();
    (0..1000).for_each(|_| report.left_out(&"k".repeat(1024), "denied"));
    let text = report.text().unwrap();
    assert!(text.starts_with("Left out of this archive: 1,000\n") && text.ends_with("... and 872 more\n"));
}

#[test]
fn key_log_returns_its_keys() {
    let keys: Vec<_> =
        (0..500).flat_map(|number| ["ä", "ö"].map(|it| format!("{number}{}", it.repeat(number)))).collect();
    let mut log = KeyLog::default();
    keys.iter().for_each(|key| log.push(key));
    keys.iter().for_each(|key| assert_eq!(log.pop(), Some(key.as_str())));
    assert_eq!(log.pop(), None);
}

/// With `CAIRN_LONG=1`, a million keys of 1,024 bytes. Otherwise just enough short ones for ZIP64.
#[test]
fn large_archive_takes_23_bytes_for_each_entry() {
    const READER: &str = "
import sys, zipfile
archive = zipfile.ZipFile(sys.argv[1])
assert len(archive.infolist()) == int(sys.argv[2])
for number, entry in enumerate(archive.infolist()):
    assert int(entry.filename[:8]) == number and len(entry.filename) == int(sys.argv[3])
    assert archive.read(entry) == entry.filename[:number % 300].encode()
";
    let is_long = std::env::var_os("CAIRN_LONG").is_some_and(|value| value == "1");
    let count: usize = if is_long { 1_000_000 } else { 66_000 };
    let tail = format!("/{}", "k".repeat(253)).repeat(if is_long { 4 } else { 0 });
    let keys = (0..count).map(|number| format!("{number:08}{tail}"));
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut output = std::io::BufWriter::new(file.as_file());
    let mut flush = |out: &mut Vec<u8>| output.write_all(&std::mem::take(out)).unwrap();
    let mut writer = Writer::new();
    let mut out = Vec::new();
    for (number, key) in keys.clone().enumerate() {
        add(&mut writer, &key, &key.as_bytes()[..key.len().min(number % 300)], &mut out);
        flush(&mut out);
    }
    assert!(writer.memory_bytes() < 23 * count + 400_000, "{}", writer.memory_bytes());
    let mut directory = writer.finish(0, &mut out);
    for key in keys {
        directory.add(&key, &mut out);
        flush(&mut out);
    }
    directory.finish(&mut out).unwrap();
    flush(&mut out);
    output.flush().unwrap();
    let expected = [count, 8 + tail.len()].map(|number| number.to_string());
    match Command::new("python3").args(["-c", READER]).arg(file.path()).args(expected).status() {
        // This is the line of `cairn_harness::skip`. That crate depends on this one.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound && std::env::var_os("CAIRN_NO_SKIP").is_none() => {
            std::io::stderr()
                .write_all(b"SKIPPED zip: python3 is missing, so a large archive was not read back\n")
                .unwrap();
        }
        status => assert!(status.expect("python3 starts").success()),
    }
}
