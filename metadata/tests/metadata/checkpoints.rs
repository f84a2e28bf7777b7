//! Flushes, checkpoints, log purging and scrubbing, including drive failures.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::{DriveId, Geometry, StripeId, StripeShape};
use cairn_journal::files::FileSystem;
use cairn_metadata::{Client, FlushPolicy, NodeFailure, ProposeError, RetentionPolicy, RunLocations, StartError};
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::rows::stripe::PlacedChunk;
use cairn_state_machine::{Operation, Outcome, due_until};
use cairn_test_support::faulty_fs::FileOperation as Disk;

use super::cluster::Cluster;
use super::world::{DRIVES, World, at, dir, gateway, small_runs, until, value_of, within, write};

async fn fill(client: &Client, from: u64, to: u64) {
    for value in from..to {
        client.propose(vec![write(&format!("k{}", value % 50), value), write("last", value)]).await.unwrap();
    }
}

/// A stopped node that has flushed a run.
fn world_with_run(seed: u64) -> World {
    let mut world = World::new(seed);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        fill(&client, 0, 200).await;
        until(seed, &node, "a run", |status| status.run_index.0 > 0).await;
        client.close().await;
        node.close().await.unwrap();
    });
    world
}

#[test]
fn restart_after_flush_and_purge_recovers_all_rows() {
    let mut world = World::new(40);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        fill(&client, 0, 600).await;
        until(40, &node, "a purge", |status| status.purged_index.0 > 0).await;
        let status = node.status();
        assert!(status.run_index > status.purged_index, "log history is retained before the checkpoint");
        assert!(status.rows.runs >= 1);
        assert_eq!(status.run_error, None);
    });
    world.files.crash();
    world.run(async |world| {
        let node = world.start().await.unwrap();
        assert!(node.status().purged_index.0 > 0);
        let client = gateway(&node).await;
        let view = client.read().await.unwrap();
        assert_eq!(value_of(&view, "last"), Some(599));
        for n in 0..50 {
            assert_eq!(value_of(&view, &format!("k{n}")), Some(550 + n));
        }
        fill(&client, 600, 900).await;
        assert_eq!(value_of(&client.read().await.unwrap(), "last"), Some(899));
    });
}

#[test]
fn log_is_purged_to_checkpoint_without_retention() {
    let mut world = World::new(41);
    world.config.retention = RetentionPolicy { age: Duration::ZERO, bytes: 0 };
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        fill(&client, 0, 300).await;
        until(41, &node, "a purge", |status| status.purged_index.0 > 0).await;
        until(41, &node, "the newest purge", |status| status.purged_index == status.run_index).await;
        assert!(node.status().log.first_index > Some(1));
    });
    world.files.crash();
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        assert_eq!(value_of(&client.read().await.unwrap(), "last"), Some(299));
    });
}

#[test]
fn garbage_triggers_flush_on_idle_node() {
    let mut world = World::new(42);
    world.config.flush = FlushPolicy { garbage_age: Duration::from_secs(600), ..FlushPolicy::default() };
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let ticket = client.begin_write();
        let geometry = Geometry::new(2, 2).unwrap();
        let shape = StripeShape::for_data(100_000, geometry, 64 * 1024).unwrap();
        let positions = (0..4).map(|n| PlacedChunk { drive: DriveId(n), write: ticket.next_id() }).collect();
        let stripe = StripeId(ticket.id());
        let create_stripe = Operation::CreateStripe { id: stripe, shape, positions };
        let outcomes = client.propose(vec![create_stripe, Operation::FinalizeStripe { id: stripe }]).await.unwrap();
        assert_eq!(outcomes, [Outcome::Done, Outcome::Done]);
        let garbage_at = node.status().applied_index;
        drop(ticket);
        assert_eq!(node.status().run_index, at(0));
        tokio::time::sleep(Duration::from_secs(620)).await;
        assert!(node.status().run_index >= garbage_at);
        let view = client.read().await.unwrap();
        assert!(due_until(&view).unwrap() > garbage_at, "all watermarks and checkpoints have passed it");
        let runs = node.status().run_index;
        tokio::time::sleep(Duration::from_secs(3600)).await;
        assert_eq!(node.status().run_index, runs, "no flush without new garbage");
    });
}

#[test]
fn failing_run_directory_is_skipped() {
    let mut world = World::new(43);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        world.files.fail_next(Disk::SyncDir, "/d0/runs");
        fill(&client, 0, 200).await;
        until(43, &node, "a flush despite the failure", |status| status.run_index.0 > 0).await;
        assert_eq!(node.status().run_error, None);
        let runs = world.files.shared().list(&dir(3).join("runs")).unwrap();
        assert!(!runs.is_empty(), "the fourth directory replaces the first");
    });
    world.files.crash();
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        assert_eq!(value_of(&client.read().await.unwrap(), "last"), Some(199));
    });
}

#[test]
fn lost_run_copy_is_restored() {
    let mut world = world_with_run(44);
    let files = world.files.shared();
    let runs = dir(0).join("runs");
    let names =
        |files: &dyn FileSystem| files.list(&runs).unwrap().into_iter().map(|entry| entry.name).collect::<Vec<_>>();
    let before = names(&*files);
    assert!(!before.is_empty());
    for name in &before {
        files.remove(&runs.join(name)).unwrap();
    }
    files.sync_dir(&runs).unwrap();
    world.run(async |world| {
        let node = world.start().await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(names(&*world.files.shared()), before);
        assert_eq!(value_of(&gateway(&node).await.read().await.unwrap(), "last"), Some(199));
    });
}

#[test]
fn deleted_run_files_are_reported_and_restored_long_before_the_next_scrub() {
    world_with_run(17).run(async |world| {
        let node = world.start().await.unwrap();
        // Wait until the first scrub is over, so that it cannot be what finds the deleted files.
        tokio::time::sleep(Duration::from_secs(300)).await;
        let (files, runs) = (world.files.shared(), dir(1).join("runs"));
        let before = files.list(&runs).unwrap();
        before.iter().for_each(|entry| files.remove(&runs.join(&entry.name)).unwrap());
        until(17, &node, "the report", |status| status.maintenance.runs_with_deleted_files > 0).await;
        until(17, &node, "the repair", |status| status.maintenance.runs_with_deleted_files == 0).await;
        assert_eq!(files.list(&runs).unwrap().len(), before.len());
    });
}

#[test]
fn unreadable_rows_stop_the_node() {
    let mut world = world_with_run(45);
    // Corrupt the first blocks of every copy. The headers and footers are intact, so the runs still open.
    let files = world.files.shared();
    for drive in 0..DRIVES {
        let runs = dir(drive).join("runs");
        for run in files.list(&runs).unwrap() {
            for byte in [4200, 4300, 4400] {
                world.files.flip_bit(&runs.join(&run.name), byte, 3).unwrap();
            }
        }
    }
    world.run(async |world| {
        let failure = match world.start().await {
            Err(StartError::Stopped(failure)) => failure,
            Err(other) => panic!("{other}"),
            Ok(node) => {
                let client = gateway(&node).await;
                let result = client.propose(vec![write("k0", 1)]).await;
                assert!(matches!(result, Err(ProposeError::Unavailable(_))), "{result:?}");
                node.failed().await
            }
        };
        assert!(matches!(failure, NodeFailure::Rows { .. }), "{failure}");
    });
    // Later starts verify the runs and fail immediately.
    world.run(async |world| {
        let error = world.start().await.err().unwrap();
        assert!(matches!(error, StartError::Rows(_)), "{error}");
    });
}

#[test]
fn scrub_repairs_corrupt_run_copy() {
    let mut world = World::new(46);
    world.config.scrub_interval = Duration::from_secs(3600);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        fill(&client, 0, 200).await;
        until(46, &node, "a run", |status| status.run_index.0 > 0).await;
        let files = world.files.shared();
        let runs = dir(1).join("runs");
        let path = runs.join(&files.list(&runs).unwrap()[0].name);
        let bytes = || {
            let file = files.open(&path).unwrap();
            let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
            file.read_exact_at(&mut bytes, 0).unwrap();
            bytes
        };
        let before = bytes();
        world.files.flip_bit(&path, 4300, 3).unwrap();
        assert_ne!(bytes(), before);
        // Wait for the first scrub, which starts after a minute. No other run replaces this one before then.
        tokio::time::sleep(Duration::from_secs(90)).await;
        assert_eq!(bytes(), before);
        assert_eq!(node.status().run_error, None);
        assert!(node.status().failure.is_none());
    });
}

#[test]
fn scrub_resumes_after_a_restart() {
    let mut world = World::new(50);
    world.sizes = small_runs();
    // Returns the runs that the first scrub reads on one drive. The power fails after the scrub first saves its position.
    let scrub = async |world: &World| {
        tokio::time::sleep(Duration::from_secs(59)).await;
        let read = Arc::new(Mutex::new(Vec::new()));
        let recorded = read.clone();
        world.files.before_each(move |operation, path| {
            if operation == Disk::Read && path.starts_with(dir(2).join("runs")) {
                recorded.lock().push(path.to_owned());
            }
        });
        // Allow the four steps of saving the first position: create the file, write it, sync it, and sync its directory.
        world.files.power_off_after(4);
        tokio::time::sleep(Duration::from_secs(2)).await;
        world.files.stop_faults();
        let mut read = read.lock().clone();
        read.dedup();
        read
    };
    let first = world.run_and_crash(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        for batch in 0..40 {
            client.propose((0..100).map(|n| write(&format!("key-{batch:02}-{n:02}"), n)).collect()).await.unwrap();
        }
        client.close().await;
        scrub(world).await
    });
    let second = world.run(async |world| {
        let _node = world.start().await.unwrap();
        scrub(world).await
    });
    assert_eq!(second[..8], first[32..40]);
}

#[test]
fn scrub_repairs_run_copy_on_added_drive() {
    let mut world = World::new(49);
    world.config.scrub_interval = Duration::from_secs(3600);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        fill(&client, 0, 200).await;
        until(49, &node, "a run", |status| status.run_index.0 > 0).await;
        let files = world.files.shared();
        let runs = |drive: u64| dir(drive).join("runs");
        let names =
            |drive: u64| files.list(&runs(drive)).unwrap().into_iter().map(|entry| entry.name).collect::<Vec<String>>();
        // Replace two of the drives.
        for drive in [4, 5] {
            files.create_dir_all(&runs(drive)).unwrap();
        }
        node.set_run_locations(RunLocations {
            directories: [2, 3, 4, 5].map(runs).to_vec(),
            copies: 3,
            former: vec![],
        });
        within(49, "copies on the new drives", async {
            while names(4).is_empty() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        })
        .await;
        for drive in [0, 1] {
            names(drive).iter().for_each(|name| files.remove(&runs(drive).join(name)).unwrap());
        }
        let path = runs(4).join(&names(4)[0]);
        let bytes = || {
            let file = files.open(&path).unwrap();
            let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
            file.read_exact_at(&mut bytes, 0).unwrap();
            bytes
        };
        let before = bytes();
        world.files.flip_bit(&path, 4300, 3).unwrap();
        assert_ne!(bytes(), before);
        tokio::time::sleep(Duration::from_secs(90)).await;
        assert_eq!(bytes(), before);
        assert_eq!((names(0), names(1)), (vec![], vec![]), "nothing is written to removed drives");
        assert!(node.status().failure.is_none() && node.status().run_error.is_none());
    });
}

#[test]
fn former_drives_are_needed_until_every_run_is_moved() {
    let mut world = World::new(52);
    world.sizes = small_runs();
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        client.propose((0..500).map(|n| write(&format!("k{n}"), n)).collect()).await.unwrap();
        until(52, &node, "runs", |status| status.rows.runs > 10).await;
        let (files, runs) = (world.files.shared(), |drive: u64| dir(drive).join("runs"));
        files.create_dir_all(&runs(4)).unwrap();
        node.set_run_locations(RunLocations { directories: vec![runs(4)], copies: 1, former: vec![] });
        assert!(node.needs_former_run_locations());
        until(52, &node, "the move", |_| !node.needs_former_run_locations()).await;
        for former in (0..DRIVES).map(runs) {
            files.list(&former).unwrap().iter().for_each(|run| files.remove(&former.join(&run.name)).unwrap());
        }
        let view = client.read().await.unwrap();
        assert!((0..500).all(|n| value_of(&view, &format!("k{n}")) == Some(n)));
    });
}

#[test]
fn interrupted_move_keeps_all_copies_and_resumes() {
    for operations in [0, 7, 30, 90, 200] {
        let mut world = World::new(53);
        world.sizes = small_runs();
        let (files, runs) = (world.files.shared(), |drive: u64| dir(drive).join("runs"));
        let (former, cache) = (world.config.run_directories.clone(), dir(7).join("cache"));
        let directories = [4, 5, 6].map(runs).to_vec();
        for directory in directories.iter().chain([&cache]) {
            files.create_dir_all(directory).unwrap();
            directory.ancestors().for_each(|directory| files.sync_dir(directory).unwrap());
        }
        world.run_and_crash(async |world| {
            let node = world.start().await.unwrap();
            let client = gateway(&node).await;
            client.propose((0..500).map(|n| write(&format!("k{n}"), n)).collect()).await.unwrap();
            until(53, &node, "runs", |status| status.rows.runs > 10 && status.run_index.0 > 0).await;
            world.files.power_off_after(operations);
            node.set_run_locations(RunLocations {
                directories: directories.clone(),
                copies: 3,
                former: former.clone(),
            });
            tokio::time::sleep(Duration::from_secs(5)).await;
        });
        (world.config.run_directories, world.config.former_run_directories) = (directories.clone(), former.clone());
        world.config.run_cache_directories = vec![cache.clone()];
        world.run(async |world| {
            let node = world.start().await.unwrap();
            let files = world.files.shared();
            let copies_in = |directories: &[std::path::PathBuf], name: &str| {
                directories.iter().filter(|directory| files.open(&directory.join(name)).is_ok()).count()
            };
            let names = || node.inner.rows.runs().into_iter().map(|run| run.id.file_name());
            assert!(names().all(|name| copies_in(&former, &name) + copies_in(&directories, &name) >= 3));
            until(53, &node, "the move and the refill", |_| {
                let cached = node.run_cache();
                cached.cached_runs == cached.runs && former.iter().all(|old| files.list(old).unwrap().is_empty())
            })
            .await;
            assert!(names().all(|name| copies_in(&directories, &name) == 3));
            let view = gateway(&node).await.read().await.unwrap();
            assert!((0..500).all(|n| value_of(&view, &format!("k{n}")) == Some(n)));
        });
    }
}

#[test]
fn node_with_corrupt_runs_stops_and_can_rejoin() {
    Cluster::run(48, async |cluster| {
        (cluster.history_bytes, cluster.scrub_interval) = (0, Duration::from_secs(600));
        let client = cluster.bootstrap(3).await;
        fill(&client, 0, 400).await;
        let victim = (1 + cluster.leader().await) % 3;
        let client = cluster.node((victim + 1) % 3).client(SessionKind::Gateway).await.unwrap();
        until(48, &cluster.node(victim), "a run", |status| status.run_index.0 > 0).await;
        let files = cluster.machines[victim].files.shared();
        for drive in 0..3 {
            let runs = dir(drive).join("runs");
            for run in files.list(&runs).unwrap() {
                cluster.machines[victim].files.flip_bit(&runs.join(&run.name), 4300, 3).unwrap();
            }
        }
        // The scrub finds the corruption without any client read, and the node stops.
        let failure = within(48, "the scrub failure", cluster.node(victim).failed()).await;
        assert!(matches!(failure, NodeFailure::Rows { .. }), "{failure}");
        cluster.kill(victim).await;
        client.propose(vec![write("last", 1000)]).await.unwrap();
        match cluster.start(victim).await {
            Err(StartError::Rows(error)) => assert!(error.to_string().contains("block"), "{error}"),
            other => panic!("{:?}", other.map(|node| node.status())),
        }
        // The node recovers by rejoining with empty drives under a new member id.
        cluster.wipe(victim);
        cluster.rejoin(&client, victim).await;
        client.promote(cluster.machines[victim].member).await.unwrap();
        let remote = cluster.node(victim).client(SessionKind::Gateway).await.unwrap();
        assert_eq!(value_of(&remote.read().await.unwrap(), "last"), Some(1000));
    });
}
