//! `cairn scrub` and `cairn drive identify` in a cluster: a corrupt chunk is found on its node and rebuilt.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cairn_harness::{Cluster, Seed, seed};
use memchr::memmem;
use serde_json::Value;

use crate::CAIRN;
use crate::workload::BUCKET;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Too large to be stored inline.
const OBJECT_BYTES: usize = 2 << 20;

/// Runs a command with `--json` and parses the output.
fn cli_json(cluster: &Cluster, args: &[&str]) -> Value {
    let (cli_output, code) = cluster.cli(&[args, &["--json"]].concat());
    assert_eq!(code, 0, "{args:?}: {cli_output}");
    serde_json::from_str(&cli_output).unwrap()
}

pub fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// Flips one bit in the first occurrence of `bytes`. Returns the file.
pub fn try_corrupt(directory: &Path, bytes: &[u8]) -> Option<PathBuf> {
    for path in files(directory) {
        // A running node may have renamed a temporary file since it was listed.
        if let Some(at) = memmem::find(&fs::read(&path).unwrap_or_default(), bytes) {
            let file: File = OpenOptions::new().write(true).open(&path).unwrap();
            file.write_all_at(&[bytes[0] ^ 1], at as u64).unwrap();
            return Some(path);
        }
    }
    None
}

/// The scrub pass number of each drive.
fn passes(scrubs: &Value) -> Vec<(String, u64)> {
    let of =
        |entry: &Value| (entry["drive"].as_str().unwrap().to_owned(), entry["scrub"]["pass"].as_u64().unwrap_or(0));
    scrubs["drives"].as_array().unwrap().iter().map(of).collect()
}

/// Waits until these drives finish a later pass. Returns the number of damaged chunks found.
fn wait_for_passes(cluster: &Cluster, before: &[(String, u64)]) -> u64 {
    let started = Instant::now();
    loop {
        let scrubs = cli_json(cluster, &["scrub", "status"]);
        let entry = scrubs["drives"].as_array().unwrap();
        let selected =
            entry.iter().filter_map(|entry| Some((entry, before.iter().find(|(id, _)| entry["drive"] == **id)?)));
        let ended: Vec<&Value> = selected
            .filter(|(entry, (_, pass))| {
                entry["scrub"]["finished"] == true && entry["scrub"]["pass"].as_u64() > Some(*pass)
            })
            .map(|(entry, _)| &entry["scrub"]["damaged"])
            .collect();
        if ended.len() == before.len() {
            return ended.into_iter().map(|damaged| damaged.as_u64().unwrap()).sum();
        }
        assert!(started.elapsed() < TIMEOUT, "no new pass has ended: {scrubs:#}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scrub_finds_corruption_and_repair_rebuilds_it() {
    let mut generator = Seed::take("a scrub").generator();
    let home = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    let nodes = cluster.nodes();
    let s3 = cluster.s3(&nodes[0]);
    s3.make_bucket(BUCKET).await.ok();
    let body = seed::bytes(&mut generator, OBJECT_BYTES);
    s3.put(BUCKET, "object", body.clone()).await.ok();
    cluster.wait_until("fully redundant", TIMEOUT, |status| status["fully_redundant"] == true);

    // Corrupt a chunk. `drive identify`, which must work for the drives of every node, then shows which drive has the file.
    let corrupted = try_corrupt(&home.path().join("data"), &body[..64]).expect("the object is in a file");
    let before = passes(&cli_json(&cluster, &["scrub", "status"]));
    assert_eq!(Some(before.len()), cli_json(&cluster, &["drive", "ls"]).as_array().map(Vec::len), "{before:?}");
    let directory = |drive: &str| {
        let reported = cli_json(&cluster, &["drive", "identify", drive]);
        assert_eq!(
            (reported["drive"].as_str(), &reported["disk"]["problem"]),
            (Some(drive), &Value::Null),
            "{reported}"
        );
        PathBuf::from(reported["disk"]["directory"].as_str().unwrap())
    };
    let on: Vec<_> = before.iter().filter(|(drive, _)| corrupted.starts_with(directory(drive))).cloned().collect();
    let [(drive, _)] = &on[..] else { panic!("{} is on {on:?}", corrupted.display()) };
    let (reported, code) = cluster.cli(&["drive", "identify", drive]);
    assert!(code == 0 && reported.contains("Directory") && reported.contains("Disk"), "{reported}");
    assert_eq!(cluster.cli(&["drive", "identify", "no-such-drive"]).1, 1);

    // Scrubbing one drive does not affect the others.
    let start_reply = cli_json(&cluster, &["scrub", "start", drive, "--bytes-per-second", "1GiB"]);
    assert_eq!(start_reply["drives"].as_array().map(Vec::len), Some(1), "{start_reply}");
    assert_eq!(wait_for_passes(&cluster, &on), 1, "exactly one chunk is corrupt");
    let others = |passes: &[(String, u64)]| passes.iter().filter(|(id, _)| id != drive).cloned().collect::<Vec<_>>();
    assert_eq!(others(&passes(&cli_json(&cluster, &["scrub", "status"]))), others(&before));
    let rebuilt = |status: &Value| status["repair"]["chunks_rebuilt"].as_u64();
    cluster.wait_until("rebuilt", TIMEOUT, |status| rebuilt(status) == Some(1) && status["fully_redundant"] == true);

    // The warning about the damaged chunk remains after the rebuild, and every node reports it.
    let name = cli_json(&cluster, &["drive", "identify", drive])["label"].as_str().unwrap().to_owned();
    for node in &nodes {
        for command in ["status", "doctor"] {
            let (text, _) = cluster.cli_on(node, &[command]);
            assert!(text.contains(&format!("{name} returned 1 damaged chunk")) && text.contains("replac"), "{text}");
        }
    }

    // Scrub all drives. The corrupt chunk may not be garbage-collected yet, but must not be rebuilt again.
    let before = passes(&cli_json(&cluster, &["scrub", "status"]));
    let (cli_output, code) = cluster.cli(&["scrub", "start"]);
    assert!(code == 0 && cli_output.starts_with(&format!("{} drives", before.len())), "{cli_output}");
    assert!(wait_for_passes(&cluster, &before) <= 1);
    let (table, code) = cluster.cli(&["scrub", "status"]);
    assert!(code == 0 && table.contains("DAMAGED") && table.lines().count() == before.len() + 1, "{table}");
    assert_eq!(cluster.cli(&["scrub", "start", "no-such-drive"]).1, 1);
    assert!(s3.get(BUCKET, "object").await.ok() == body);
    let (audit, code) = cluster.cli(&["audit", "--physical"]);
    assert_eq!(code, 0, "{audit}");
    assert_eq!(rebuilt(&cluster.status()), Some(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_warns_of_a_bad_block_before_the_repair_leader_knows_it() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data");
    let cluster = Cluster::start(CAIRN, &data, 3);
    let nodes = cluster.nodes();
    let body = seed::bytes(&mut Seed::take("bad blocks").generator(), OBJECT_BYTES);
    cluster.s3(&nodes[0]).make_bucket(BUCKET).await.ok();
    cluster.s3(&nodes[0]).put(BUCKET, "object", body.clone()).await.ok();
    cluster.wait_until("fully redundant", TIMEOUT, |status| status["fully_redundant"] == true);
    cli_json(&cluster, &["repair", "pause"]);

    // Both data chunks of the 2+1 stripe get a bad block, but at different offsets, so the object stays readable.
    let corrupt = |offset: usize| try_corrupt(&data, &body[offset..][..64]).expect("the object is in a file");
    assert_ne!(corrupt(OBJECT_BYTES / 4 + 9000), corrupt(OBJECT_BYTES - 9000));
    cli_json(&cluster, &["scrub", "start", "--bytes-per-second", "1GiB"]);
    let status =
        |node| serde_json::from_str::<Value>(&cluster.cli_on(node, &["status", "--json"]).0).unwrap_or_default();
    cluster.wait_until("both chunks are examined", TIMEOUT, |_| {
        let found = nodes.iter().map(status).collect::<Vec<_>>();
        found.iter().all(|it| it["data"]["chunks_missing"] == 2 && it["verdict"]["level"] == "at_risk")
    });

    let found = cluster.status();
    let leader = found["repair"]["node"].as_str().unwrap_or_else(|| panic!("{found:#}"));
    let follower = nodes.iter().find(|node| node.id != leader).unwrap();
    corrupt(OBJECT_BYTES / 2 - 9000);
    let range = format!("bytes={0}-{0}", OBJECT_BYTES - 9000);
    let (s3, path) = (cluster.s3(follower), format!("/{BUCKET}/object"));
    assert!(s3.request("GET", &path, "", &[("range", &range)], Default::default()).await.status() >= Some(500));
    cluster.wait_until("the loss is reported", TIMEOUT, |_| {
        let verdict = status(follower)["verdict"].take();
        assert!(matches!(verdict["level"].as_str(), None | Some("may_be_unreadable" | "lost")), "{verdict:#}");
        verdict["level"] == "lost"
    });
}
