//! What a backup uploads after the repair leader has changed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_backup::store::{BackupStore, DirectoryStore, StoreContext};
use cairn_backup::{BackupConfig, BackupKey, Repository};
use cairn_core::entropy::SeededEntropy;
use cairn_core::{BucketName, ObjectKey};
use cairn_journal::{FileSystem as _, WriterMode};
use cairn_node::environment::Environment;
use cairn_node::recovery::{PointChoice, Source, prepare};
use cairn_repair::Leadership;
use cairn_state_machine::operation::NewContent;
use cairn_state_machine::rows::bucket::BucketNameRow;
use cairn_state_machine::rows::object::{Attributes, Etag};
use cairn_state_machine::{Conditions, Operation, Outcome, Row};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use serde_json::json;
use tokio::time::sleep;

use super::super::machine::Machine;
use super::super::workload::BUCKET;
use super::super::{POLL_INTERVAL, REPAIR_TIMEOUT, World, bootstrapped, run};
use super::{BACKUP_DIR, KEY, admin, mount, until};

const MACHINES: usize = 5;
const INTERVAL: Duration = Duration::from_secs(1);
const SEGMENTS_PER_BASE: usize = 8;

/// Every file that the backup location has ever had, with its size.
struct Uploads {
    store: Arc<DirectoryStore>,
    files: BTreeMap<String, u64>,
}

impl Uploads {
    fn count(&self, prefix: &str) -> usize {
        self.files.keys().filter(|name| name.starts_with(prefix)).count()
    }

    fn bytes(&self) -> u64 {
        self.files.values().sum()
    }

    /// Keeps writing objects until the backup has `more` new files with this prefix.
    async fn write_until(&mut self, machine: &Machine, prefix: &str, more: usize) {
        let wanted = self.count(prefix) + more;
        while self.count(prefix) < wanted {
            request(machine, "PUT").await;
            sleep(INTERVAL).await;
            self.files.extend(self.store.list().await.unwrap());
        }
    }
}

async fn request(machine: &Machine, method: &str) -> u16 {
    machine.wait_until_running().await.s3.send(method, &format!("/{BUCKET}/key"), "", Bytes::new()).await.0
}

pub fn simulate(seed: u64) -> Vec<String> {
    let scenario = async |world: &World| {
        world.within(5 * REPAIR_TIMEOUT, "the backup continues", Box::pin(change_leader(world))).await;
    };
    run(seed, MACHINES, Some(bootstrapped(MACHINES)), scenario).0
}

async fn repair_leader(world: &World) -> &Machine {
    loop {
        let leads =
            |machine: &Machine| machine.running().is_some_and(|it| it.repair.leadership() == Leadership::Leading);
        if let Some(leader) = world.machines.iter().find(|machine| leads(machine)) {
            return leader;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Adds 4 MB of rows.
async fn fill(world: &World) {
    let client = world.machines[0].wait_until_running().await.log;
    let bucket =
        BucketNameRow::get(&client.read().await.unwrap(), &BucketName::new(BUCKET).unwrap()).unwrap().unwrap().id;
    let mut attributes = Attributes::new(0, Etag { md5: [0; 16], parts: None });
    attributes.metadata = vec![("filler".into(), "x".repeat(1000))];
    for batch in 0..40 {
        let put = |number| Operation::PutObject {
            bucket,
            key: ObjectKey::new(format!("{batch}/{number}")).unwrap(),
            attributes: attributes.clone(),
            content: NewContent::Extents(Vec::new()),
            conditions: Conditions::default(),
            session: client.session(),
        };
        let outcomes = client.propose((0..100).map(put).collect()).await.unwrap();
        assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Put { .. })), "{outcomes:?}");
    }
    for machine in &world.machines {
        sleep(INTERVAL).await;
        machine.wait_until_running().await.metadata.request_checkpoint();
    }
    sleep(10 * INTERVAL).await;
}

async fn change_leader(world: &World) {
    let files = FaultyFs::new(world.env.seed, FaultPlan::default());
    files.create_dir_all(Path::new(BACKUP_DIR)).unwrap();
    mount(world, &files);
    for machine in &world.machines {
        machine.backup.set(BackupConfig {
            interval: INTERVAL,
            base_after_segments: SEGMENTS_PER_BASE,
            ..BackupConfig::default()
        });
        machine.start();
    }
    world.wait_until_serving().await;
    fill(world).await;
    let old = repair_leader(world).await;
    let open_store = |files: &FaultyFs| {
        let context = StoreContext::new(files.shared(), WriterMode::Task, old.clock.clone(), SeededEntropy::new(0));
        Arc::new(DirectoryStore::new(context, PathBuf::from(BACKUP_DIR)))
    };
    let mut uploads = Uploads { store: open_store(&files), files: BTreeMap::new() };
    admin(
        old,
        "POST",
        "backup/external",
        json!({"url": BACKUP_DIR, "key": hex::encode(KEY), "window_seconds": 0, "data": false}),
    )
    .await;
    uploads.write_until(old, "base-", 1).await;
    let size = uploads.bytes();

    // A new base (a checkpoint in the backup) becomes due while the old leader is down.
    old.cut_power();
    sleep(POLL_INTERVAL).await;
    let new = repair_leader(world).await;
    uploads.write_until(new, "log-", SEGMENTS_PER_BASE + 2).await;
    old.start();
    old.wait_until_running().await;
    uploads.write_until(new, "base-", 1).await;
    let added = uploads.bytes() - size;
    println!("a backup of {size} bytes grew by {added} until the new leader's first base");
    assert!(added * 20 < size, "{added} of {size}");
    until(new, "backup", |status| status["backups"][1]["pending"] == false).await;
    let incremental = open_store(&FaultyFs::from_snapshot(0, FaultPlan::default(), files.snapshot()));

    old.cut_power();
    uploads.write_until(new, "base-", 1).await;
    assert!(uploads.bytes() - size > size / 2, "without the old leader, the new one uploads its own runs in the end");

    world.machines.iter().for_each(|machine| machine.cut_power());
    sleep(POLL_INTERVAL).await;
    world.machines.iter().for_each(|machine| machine.destroy_metadata());
    let restore = async |env: &Environment, options| {
        let open = Box::new(|cluster| Ok(Repository::new(incremental, cluster, Some(BackupKey::from_bytes(KEY)))));
        let source = Source::Backup { open, location: BACKUP_DIR.into(), point: PointChoice::LATEST };
        prepare(env, options, source, &|_| ()).await?.commit().await
    };
    new.run_offline(None, restore).await.unwrap().unwrap();
    world.machines.iter().for_each(|machine| machine.start());
    world.wait_until_serving().await;
    assert_eq!(request(new, "GET").await, 200);
}
