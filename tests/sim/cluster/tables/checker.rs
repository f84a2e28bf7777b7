//! Replays the change feed of the warehouse, and checks the invariants of the catalog at each index. It reads the stored objects
//! (`docs/formats/tables.md`), and shares no code with the catalog.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_core::{BucketId, LogIndex};
use cairn_metadata::query::{self, ChangesRequest};
use serde_json::Value;
use tokio::time::sleep;

use super::{WAREHOUSE, alias, documents, snapshot_file};
use crate::client::Client;
use crate::cluster::{POLL_INTERVAL, World};

const CATALOG: &str = ".iceberg/catalog/";
const FILES: &str = ".iceberg/files/";

/// A request that adds one Iceberg snapshot to some tables.
pub struct Commit {
    pub tables: usize,
    pub status: Option<u16>,
}

/// The warehouse's objects at one log index. An object that is not JSON is stored as null.
#[derive(Clone, Default)]
pub struct Warehouse {
    index: u64,
    objects: BTreeMap<String, std::rc::Rc<Value>>,
}

struct Entry<'a> {
    key: &'a str,
    directory: &'a str,
    metadata_key: String,
}

impl Warehouse {
    /// Asserts that a bucket or an alias has these objects.
    pub async fn verify(&self, s3: &Client, bucket: &str) {
        for (key, content) in &self.objects {
            assert_eq!(read(async || s3.clone(), bucket, key).await.as_ref(), Some(&**content), "{key} in {bucket}");
        }
    }

    fn has(&self, key: &str) -> bool {
        self.objects.contains_key(key)
    }

    fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let entries = self.objects.iter().filter(|(key, _)| key.contains("/@tables/") || key.contains("/@views/"));
        entries.map(|(key, entry)| {
            let [directory, metadata] = ["directory", "metadata"].map(|field| entry[field].as_str().unwrap());
            Entry { key, directory, metadata_key: format!("{FILES}{directory}/{metadata}") }
        })
    }

    fn owner(&self, directory: &str) -> Option<&str> {
        self.objects.get(&format!("{FILES}{}", directory.replace('/', "/owners/")))?["owner"].as_str()
    }

    fn snapshots(&self, entry: &Entry<'_>) -> Vec<u64> {
        documents::snapshots(&self.objects[&entry.metadata_key])
    }
}

pub async fn check_every_index(world: &World, bucket: BucketId, commits: &[Commit]) -> Warehouse {
    let machine = world.members().next().unwrap();
    let changes = loop {
        if let Ok(view) = machine.wait_until_running().await.log.read().await {
            let request = ChangesRequest { bucket, after: None, prefix: "", limit: usize::MAX };
            let page = query::changes((&view, view.index()), &request).unwrap();
            assert!(!page.more);
            break page.changes;
        }
        sleep(POLL_INTERVAL).await;
    };
    let mut now = Warehouse::default();
    let mut committed = BTreeSet::new();
    for changes in changes.chunk_by(|one, next| one.0.index == next.0.index) {
        let before = now.clone();
        now.index = changes[0].0.index.0;
        for key in changes.iter().map(|(_, change)| change.key.as_str()) {
            match read(async || machine.wait_until_running().await.s3, &alias(LogIndex(now.index)), key).await {
                Some(content) => now.objects.insert(key.to_owned(), content.into()),
                None => now.objects.remove(key),
            };
        }
        names_and_directories_are_consistent(&now);
        entries_name_durable_files(&before, &now);
        only_purges_delete_data(&before, &now);
        transactions_are_atomic_and_serial(&before, &now, commits, &mut committed);
    }
    responses_match_outcomes(commits, &committed);
    assert!(!changes.is_empty(), "no operation has succeeded");
    world.note(&format!("tables: checked {} changes and {} commits", changes.len(), committed.len()));
    now
}

async fn read(connect: impl AsyncFn() -> Client, bucket: &str, key: &str) -> Option<Value> {
    let path = format!("/{bucket}/{}", cairn_s3_client::encode_path(key));
    loop {
        match connect().await.send("GET", &path, "", Bytes::new()).await {
            (200, body) if key.ends_with(".avro") && body != snapshot_file() => panic!("{path} is corrupt"),
            (200, body) => return Some(serde_json::from_slice(&body).unwrap_or_default()),
            (404, _) => return None,
            (503, _) => sleep(POLL_INTERVAL).await,
            failure => panic!("GET {path}: {failure:?}"),
        }
    }
}

/// Checks that each entry has its namespaces, and that the owner record of its directory names it. A directory has one owner
/// record, so no two entries share a directory.
fn names_and_directories_are_consistent(now: &Warehouse) {
    let index = now.index;
    for name in now.objects.keys().filter_map(|key| key.strip_prefix(CATALOG)) {
        for (end, _) in name[..name.find('@').unwrap()].match_indices('/') {
            let has = |object| now.has(&format!("{CATALOG}{}/{object}", &name[..end]));
            assert!(has("@namespace") && has("@guard"), "{name} has no namespace at {index}");
        }
    }
    for Entry { key, directory, .. } in now.entries() {
        let is_both = key.contains("@tables") && now.has(&key.replace("@tables", "@views"));
        assert!(!is_both, "{key} is also a view at {index}");
        assert_eq!(now.owner(directory), Some(key), "an entry does not own {directory} at {index}");
    }
}

fn entries_name_durable_files(before: &Warehouse, now: &Warehouse) {
    for entry in now.entries() {
        let require =
            |key: &str| assert!(before.has(key) && now.has(key), "{} lacks {key} at {}", entry.key, now.index);
        require(&entry.metadata_key);
        for snapshot in now.snapshots(&entry) {
            let path = documents::manifest_list(&now.objects[&entry.metadata_key], snapshot);
            require(path.strip_prefix(&format!("/{WAREHOUSE}/")).unwrap());
        }
    }
}

/// Checks that a data file disappears only while its directory is being purged. The clients delete no file themselves.
fn only_purges_delete_data(before: &Warehouse, now: &Warehouse) {
    for key in before.objects.keys().filter(|key| key.ends_with(".avro") && !now.has(key)) {
        let (directory, _) = key[FILES.len()..].split_once("/metadata/").unwrap();
        assert_eq!(before.owner(directory), Some("purging"), "{key} was deleted without a purge at {}", now.index);
    }
}

/// A new Iceberg snapshot must appear in all tables of its commit at once, on top of their previous snapshots.
fn transactions_are_atomic_and_serial(
    before: &Warehouse,
    now: &Warehouse,
    commits: &[Commit],
    committed: &mut BTreeSet<u64>,
) {
    let mut added = BTreeMap::<u64, usize>::new();
    for entry in now.entries() {
        let mut snapshots = now.snapshots(&entry);
        let Some(newest) = snapshots.pop().filter(|newest| !committed.contains(newest)) else { continue };
        // Match tables by directory, because one log entry can drop a table and create a staged table with the same name.
        let former = before.entries().find(|former| former.directory == entry.directory);
        let former = former.map(|former| before.snapshots(&former)).unwrap_or_default();
        assert_eq!(snapshots, former, "snapshot {newest} overwrote a change of {} at {}", entry.key, now.index);
        *added.entry(newest).or_default() += 1;
    }
    for (snapshot, tables) in added {
        assert_eq!(tables, commits[snapshot as usize].tables, "snapshot {snapshot} is partial at {}", now.index);
        committed.insert(snapshot);
    }
}

fn responses_match_outcomes(commits: &[Commit], committed: &BTreeSet<u64>) {
    for (snapshot, commit) in (0..).zip(commits) {
        if let Some(status) = commit.status.filter(|status| *status != 500) {
            assert_eq!(committed.contains(&snapshot), status == 200, "the commit of snapshot {snapshot} got {status}");
        }
    }
}
