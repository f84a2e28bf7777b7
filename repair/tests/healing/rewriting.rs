//! Rewrites on nodes that each have a worker: how they scale, what they wait for, and failures in the middle.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cairn_core::stripe::SMALL_BLOCK_BYTES;
use cairn_core::units::{KIB, MIB};
use cairn_core::{BucketName, ChunkStore, DriveId, ExtentId, NodeId, ObjectKey, StripeId, WallTime, WriteId};
use cairn_erasure::{EncodedStripe, StripeBuilder, StripeExtent};
use cairn_jobs::catalog;
use cairn_metadata::Client;
use cairn_placement::{BlockSize, placement_of};
use cairn_repair::RepairConfig;
use cairn_repair::execute::profile_change;
use cairn_repair::execute::worker::rewrite::{RewriteTask, Source};
use cairn_repair::plan::{PLAN_ORPHANS_MAX, PLAN_RESHAPES_MAX, Reshape};
use cairn_repair::status::jobs::RepairJobKind;
use cairn_state_machine::operation::{NewContent, NewExtent, NewPlace, RepairCommand};
use cairn_state_machine::rows::config::{BucketConfig, BucketProfile};
use cairn_state_machine::rows::lifecycle::TransitionTime;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};
use cairn_state_machine::rows::topology::DriveState::{Active, Draining};
use cairn_state_machine::{Conditions, Operation, Outcome};
use cairn_test_support::memory_drives::{DriveFault, seeded_bytes};
use tokio::time::{Instant, sleep};

use crate::cluster::{Daemon, NODE, TestCluster, attributes, run, start_daemon};
use crate::compaction::LimitedDrive;
use crate::lifecycle::{configure, propose};
use crate::network::{DISK_TIME, Network};
use crate::races::reshape;
use crate::settings::order;
use crate::streaming::{chunks_on, kill, until};
use crate::tiers::{COLD, add_profile, classify, confine, to_cold};

/// The sizes are scaled down. The simulated network takes as long for each stripe as for 8 MiB, and `MEMORY_BYTES` fits eight
/// rewrites, as 160 MiB would in production.
const OBJECT_BYTES: u64 = 2 * KIB;
const MEMORY_BYTES: u64 = 8 * 5 * KIB;

/// The first half of the nodes has flash drives and the objects, and the second half has hard disks.
async fn prepare(cluster: &mut TestCluster, nodes: u64, objects: u64) -> Arc<Network> {
    cluster.add_nodes(nodes - 6).await;
    classify(cluster, "flash", 1..=nodes / 2).await;
    classify(cluster, "hdd", nodes / 2 + 1..=nodes).await;
    add_profile(cluster, COLD, "COLD", "4+2").await;
    confine(cluster, "STANDARD", "flash").await;
    confine(cluster, "COLD", "hdd").await;
    put(cluster, objects).await;
    Network::new(cluster, MEMORY_BYTES)
}

async fn put(cluster: &mut TestCluster, objects: u64) {
    for number in 0..objects {
        cluster.put(BlockSize::Large, &[(&format!("{number:05}"), OBJECT_BYTES)]).await;
    }
}

/// The daemon scans only on request, and declares no drive lost.
async fn start(cluster: &TestCluster, network: Option<&Arc<Network>>) -> (Daemon, Client) {
    let mut deps = cluster.deps().await;
    if let Some(network) = network {
        deps.worker = network.0[&NODE].1.clone();
        deps.peers = Some(network.clone());
    }
    let config =
        RepairConfig { scan_interval_min: Duration::from_secs(86_400), auto_heal: false, ..RepairConfig::for_dev() };
    let client = deps.client.clone();
    (Daemon { status: deps.status.clone(), daemon: start_daemon(deps, config) }, client)
}

async fn request(cluster: &TestCluster, job: RepairJobKind, profile: ProfileId) {
    if job == RepairJobKind::Transition {
        return configure(cluster, vec![to_cold("", TransitionTime::Date(WallTime(0)))]).await;
    }
    let config = BucketConfig::Profile(BucketProfile { profile, reencoded: false, allow_lower_redundancy: false });
    propose(cluster, Operation::PutBucketConfig { id: cluster.bucket, config }).await;
}

fn moved(daemon: &Daemon) -> u64 {
    daemon.status.progress().extents_recoded
}

fn waits_for(cluster: &TestCluster, daemon: &Daemon, kind: RepairJobKind, reason: &str) -> bool {
    let jobs = daemon.status.jobs().all(cluster.clock.elapsed());
    jobs.iter().any(|job| job.kind == kind && job.blocked_by.as_ref().is_some_and(|it| it.contains(reason)))
}

fn stripes_of(cluster: &TestCluster, profile: ProfileId) -> usize {
    cluster.rows().values().filter(|row| row.profile() == profile).count()
}

/// Checks that every stripe is 4+2, and has all its chunks on the hard disks.
async fn assert_cold(cluster: &TestCluster) {
    for (stripe, row) in cluster.rows() {
        assert_eq!((row.profile(), row.shape.geometry.to_string()), (COLD, "4+2".into()));
        for (position, placed) in (0..).zip(&row.positions) {
            assert!(placed.drive.0 > cluster.drives.each.len() as u64 / 2, "{row:?}");
            cluster.drives.drive(placed.drive).read_back(row.chunk(stripe, position).unwrap()).await.unwrap();
        }
    }
    cluster.read_all().await;
}

/// With `--nocapture`, this prints its figures.
#[test]
fn transition_keeps_the_target_drives_busy_and_scales_with_the_nodes() {
    const OBJECTS: u64 = 750;
    let rates = [12, 24].map(|nodes| {
        let mut rate = 0.0;
        run(async |cluster| {
            let network = prepare(cluster, nodes, OBJECTS).await;
            request(cluster, RepairJobKind::Transition, COLD).await;
            let started = Instant::now();
            let (leader, _) = start(cluster, Some(&network)).await;
            until("the transition", || moved(&leader) == OBJECTS).await;
            rate = OBJECTS as f64 / started.elapsed().as_secs_f64();
            // Each of six chunks is written and read back.
            let share = rate * (12 * DISK_TIME).as_secs_f64() / (nodes / 2) as f64;
            println!("{nodes} nodes: {:.0} MiB/s, {:.0} % of the target drives' rate", 8.0 * rate, 100.0 * share);
            assert!(share >= 0.5);
            assert_eq!(leader.status.progress().failures, 0);
            leader.daemon.stop().await;
            assert_cold(cluster).await;
        });
        rate
    });
    assert!(rates[1] >= 1.6 * rates[0], "{rates:?}");
}

#[test]
fn only_stripes_on_an_absent_drive_wait() {
    for job in [RepairJobKind::Transition, RepairJobKind::Profile] {
        run(async |cluster| {
            let network = prepare(cluster, 24, 40).await;
            cluster.set_fault(&[2, 20], Some(DriveFault::Unavailable));
            let degraded = chunks_on(cluster, 2);
            assert!((1..40).contains(&degraded));
            request(cluster, job, COLD).await;
            let (leader, _) = start(cluster, Some(&network)).await;
            until("the rest waits", || waits_for(cluster, &leader, job, "stripes are degraded")).await;
            sleep(Duration::from_secs(5)).await;
            assert_eq!((moved(&leader), chunks_on(cluster, 2)), (40 - degraded, degraded));
            let changes = profile_change::unfinished(&cluster.client.read_stale()).unwrap();
            assert_eq!(changes.len(), usize::from(job == RepairJobKind::Profile));
            cluster.set_fault(&[2], None);
            until("the rest moves", || moved(&leader) == 40).await;
            leader.daemon.stop().await;
            assert_cold(cluster).await;
        });
    }
}

#[test]
fn transition_does_not_leave_its_class_when_its_drives_are_absent() {
    run(async |cluster| {
        prepare(cluster, 12, 1).await;
        cluster.set_fault(&[7, 8, 9, 10], Some(DriveFault::Unavailable));
        request(cluster, RepairJobKind::Transition, COLD).await;
        let (leader, _) = start(cluster, None).await;
        until("it waits", || waits_for(cluster, &leader, RepairJobKind::Transition, "too few drives")).await;
        assert_eq!(moved(&leader), 0);
        leader.daemon.stop().await;
    });
}

#[test]
fn intact_stripe_is_not_rewritten_while_a_zone_is_absent() {
    run(async |cluster| {
        cluster.add_nodes(3).await;
        for node in 1..=9 {
            propose(cluster, Operation::SetZone(NodeId(node), format!("zone-{}", node % 3))).await;
        }
        put(cluster, 1).await;
        let (stripe, row) = cluster.rows().pop_first().unwrap();
        let stripes = cluster.placer(cluster.deps().await.client);
        for (fault, to, extents) in [
            (Some(DriveFault::Unavailable), "4+2", 0),
            (Some(DriveFault::Unavailable), "2+4", 0),
            (Some(DriveFault::OutOfSpace), "2+4", 0),
            (Some(DriveFault::OutOfSpace), "4+2", 0),
            (None, "4+2", 1),
        ] {
            cluster.set_fault(&[3, 6, 9], fault);
            let to = to.parse().unwrap();
            let batch = [Reshape {
                stripe,
                to,
                row: row.clone(),
                margin: 2,
                extents: 1,
                bytes: OBJECT_BYTES,
                fitted_for: None,
            }];
            assert_eq!(reshape(&stripes, &batch).await.extents, extents, "{to}");
        }
    });
}

#[test]
fn workers_targets_and_the_leader_fail_during_a_transition() {
    run(async |cluster| {
        let network = prepare(cluster, 20, 240).await;
        network.machine(5).is_late.store(true, Relaxed);
        network.machine(6).is_cut_off.store(true, Relaxed);
        request(cluster, RepairJobKind::Transition, COLD).await;
        let (first, session) = start(cluster, Some(&network)).await;
        until("some progress", || moved(&first) > 10).await;
        network.machine(7).dead.cancel();
        cluster.set_fault(&[11], Some(DriveFault::LosesReplies));
        cluster.set_fault(&[12], Some(DriveFault::OutOfSpace));
        cluster.set_drive_state(&[13], Active, Draining).await;
        cluster.delete("00150").await;
        until("more progress", || moved(&first) > 50).await;
        // The leader's session ends with tasks in flight, and the workers finish them.
        session.close().await;
        first.daemon.stop().await;
        assert!(stripes_of(cluster, ProfileId::STANDARD) > 0);
        let (second, _) = start(cluster, Some(&network)).await;
        until("the transition", || (1..=10).chain([13]).all(|drive| chunks_on(cluster, drive) == 0)).await;
        cluster.set_fault(&[11, 12], None);
        // Wait until the late worker has written its stripes. They are orphans, because the leader has given up on them.
        sleep(Duration::from_secs(300)).await;
        second.daemon.wake();
        until("the orphans", || second.status.progress().orphans_condemned > 0).await;
        assert!(first.status.progress().extents_recoded + moved(&second) <= 240, "no extent moves twice");
        second.daemon.stop().await;
        assert_cold(cluster).await;
    });
}

async fn throttle(cluster: &TestCluster, bytes_per_second: u64) {
    order(cluster, RepairCommand::Throttle { bytes_per_second: Some(bytes_per_second), ignore_client_load: true })
        .await;
}

#[test]
fn transition_yields_to_a_rebuild() {
    run(async |cluster| {
        let network = prepare(cluster, 24, 60).await;
        throttle(cluster, 2 * OBJECT_BYTES).await;
        request(cluster, RepairJobKind::Transition, COLD).await;
        kill(cluster, &network, 2).await;
        let (leader, _) = start(cluster, Some(&network)).await;
        until("it waits", || waits_for(cluster, &leader, RepairJobKind::Transition, "repaired first")).await;
        until("the rebuild", || chunks_on(cluster, 2) == 0).await;
        assert!(moved(&leader) <= 1);
        until("the transition", || moved(&leader) == 60).await;
        leader.daemon.stop().await;
    });
}

#[test]
fn nearly_full_class_goes_first_even_with_a_drive_absent() {
    const OTHER: ProfileId = ProfileId(2);
    run(async |cluster| {
        prepare(cluster, 12, 40).await;
        add_profile(cluster, OTHER, "OTHER", "3+3").await;
        confine(cluster, "OTHER", "hdd").await;
        request(cluster, RepairJobKind::Profile, COLD).await;
        let (first, _) = start(cluster, None).await;
        until("one bucket is on the hard disks", || moved(&first) == 40).await;
        first.daemon.stop().await;
        request(cluster, RepairJobKind::Profile, OTHER).await;

        let name = BucketName::new("hot").unwrap();
        let create = Operation::CreateBucket { name, owner: "root".into(), lock: None, acl: None };
        let Ok(Outcome::BucketCreated(bucket)) = cluster.client.propose_one(create).await else { panic!() };
        cluster.bucket = bucket;
        put(cluster, 40).await;
        request(cluster, RepairJobKind::Transition, COLD).await;
        cluster.drives.drives.remove(DriveId(1));
        cluster
            .drives
            .drives
            .insert(Arc::new(LimitedDrive(cluster.drives.each[0].clone(), Arc::new(AtomicU64::new(MIB)))));
        cluster.set_fault(&[2], Some(DriveFault::Unavailable));
        throttle(cluster, 4 * OBJECT_BYTES).await;
        let (second, _) = start(cluster, None).await;
        until("the flash is empty", || chunks_on(cluster, 1) == 0).await;
        assert!(stripes_of(cluster, OTHER) < 5 && waits_for(cluster, &second, RepairJobKind::Profile, "nearly full"));
        until("the other bucket", || moved(&second) == 80).await;
        cluster.read_all().await;
        second.daemon.stop().await;
    });
}

/// Writes a stripe with one byte of data to the first drives.
async fn write_stripe(cluster: &TestCluster, write: WriteId, geometry: &str) -> (EncodedStripe, StripeExtent) {
    let extent = StripeExtent {
        id: ExtentId { write, ordinal: 0 },
        bucket: cluster.bucket,
        key: ObjectKey::new(write.counter.to_string()).unwrap(),
        version: None,
        part: None,
        object_offset: 0,
        origin: None,
        data: vec![seeded_bytes(write.counter, 1)],
    };
    let mut builder = StripeBuilder::new(StripeId(write), geometry.parse().unwrap(), SMALL_BLOCK_BYTES, WallTime(0));
    builder.push(extent.clone());
    let encoded = builder.build();
    for (drive, chunk) in cluster.drives.each.iter().zip(&encoded.chunks) {
        drive.put(chunk.clone()).await.unwrap();
    }
    (encoded, extent)
}

/// Commits a hundred objects, each in a stripe without parity.
async fn put_without_parity(cluster: &mut TestCluster) {
    let ticket = cluster.client.begin_write();
    let mut operations = [Vec::new(), Vec::new(), Vec::new()];
    for number in 0..100 {
        let write = ticket.next_id();
        let (EncodedStripe { id, shape, .. }, extent) = write_stripe(cluster, write, "1+0").await;
        let place = NewPlace::Stripe { stripe: id, offset: 0 };
        if number == 0 {
            cluster.objects.insert(extent.key.as_str().into(), extent.data[0].clone());
        }
        operations[0].push(Operation::CreateStripe {
            id,
            shape,
            positions: vec![PlacedChunk { drive: DriveId(1), write }],
        });
        operations[1].push(Operation::PutObject {
            bucket: cluster.bucket,
            key: extent.key,
            attributes: attributes(&extent.data[0]),
            content: NewContent::Extents(vec![NewExtent { id: extent.id, length: 1, place, frames: None }]),
            conditions: Conditions::default(),
            session: write.session,
        });
        operations[2].push(Operation::FinalizeStripe { id });
    }
    crate::history::propose(cluster, operations.concat()).await;
}

/// Starts a daemon and waits for its initial scans. Returns the daemon and the number of scans.
async fn start_idle(cluster: &TestCluster) -> (Daemon, u64) {
    let (daemon, _) = start(cluster, None).await;
    sleep(Duration::from_secs(5)).await;
    let scans = daemon.status.progress().passes;
    (daemon, scans)
}

#[test]
fn any_number_of_stripes_is_reencoded_with_two_scans() {
    let is_long = std::env::var_os("CAIRN_LONG").is_some();
    let stripes = if is_long { 100_000 } else { (PLAN_RESHAPES_MAX as u64).next_multiple_of(100) };
    run(async |cluster| {
        propose(cluster, Operation::PauseJob(catalog::COMPACTION.name.into(), true)).await;
        let (leader, scans) = start_idle(cluster).await;
        for _ in 0..stripes / 100 {
            put_without_parity(cluster).await;
        }
        leader.daemon.wake();
        cluster
            .until(&leader, "all are re-encoded", |_, found| found.stripes > 0 && found.stripes_to_reshape == 0)
            .await;
        let progress = leader.status.progress();
        assert_eq!((progress.stripes_reshaped, progress.passes - scans, progress.failures), (stripes, 2, 0));
        assert!(cluster.geometries().keys().eq(["4+2"]));
        cluster.read_all().await;
        leader.daemon.stop().await;
    });
}

#[test]
fn any_number_of_orphans_is_condemned_with_two_scans() {
    run(async |cluster| {
        cluster.fill().await;
        let (leader, scans) = start_idle(cluster).await;
        let orphans = 2 * PLAN_ORPHANS_MAX as u64 + 1;
        let (encoded, _) = write_stripe(cluster, cluster.client.begin_write().id(), "1+0").await;
        for _ in 1..orphans {
            cluster.drives.each[0].put(encoded.chunk_for_attempt(0, cluster.client.begin_write().id())).await.unwrap();
        }
        // Wait until the session's write watermark has passed the orphans.
        sleep(Duration::from_secs(60)).await;
        leader.daemon.wake();
        until("all are condemned", || leader.status.progress().orphans_condemned == orphans).await;
        assert_eq!(leader.status.progress().passes - scans, 2);
        cluster.read_all().await;
        leader.daemon.stop().await;
    });
}

#[test]
fn compaction_reads_only_the_stripes_that_have_changed() {
    let interval = RepairConfig::for_dev().compact_interval;
    let [few, many] = [1, 200].map(|stripes| {
        let mut rows = 0;
        run(async |cluster| {
            put(cluster, stripes).await;
            cluster.put(BlockSize::Small, &[("live", 1000 * KIB), ("too", 100 * KIB), ("dead", 600 * KIB)]).await;
            let (leader, client) = start(cluster, None).await;
            sleep(interval * 3 / 2).await;
            let before = client.rows_read();
            cluster.delete("dead").await;
            sleep(2 * interval).await;
            rows = client.rows_read() - before;
            assert_eq!(leader.status.progress().stripes_compacted, 1);
            cluster.read_all().await;
            leader.daemon.stop().await;
        });
        rows
    });
    assert!(many < few + 200, "{few} and {many} rows");
}

#[test]
fn impossible_tasks_are_refused() {
    run(async |cluster| {
        cluster.put(BlockSize::Small, &[("a", KIB), ("b", KIB)]).await;
        let (stripe, row) = cluster.rows().pop_first().unwrap();
        let toc = cluster.stripes.reader.read_toc(&placement_of(stripe, &row)).await.unwrap();
        let is_valid = |sources, targets| {
            let targets = (0..targets).map(DriveId).collect();
            let geometry = row.shape.geometry;
            RewriteTask { stripe, geometry, written: WallTime(0), sources, targets, nodes: [].into() }.is_valid()
        };
        let whole = Source::Stripe(stripe, row.clone(), toc.clone());
        assert!(is_valid(vec![whole.clone()], 6));
        assert!(!is_valid(vec![whole.clone()], 5) && !is_valid(vec![whole; 513], 6) && !is_valid(Vec::new(), 6));
        let mut beyond = toc.clone();
        beyond[1].length = row.shape.data_bytes();
        for source in [
            Source::Stripe(stripe, row.clone(), beyond),
            Source::Stripe(stripe, row.clone(), toc.iter().rev().cloned().collect()),
            Source::Stripe(stripe, StripeRow { positions: Vec::new(), ..row.clone() }, toc.clone()),
            Source::Inline(toc[0].clone(), vec![0].into()),
        ] {
            assert!(!is_valid(vec![source.clone()], 6), "{source:?}");
        }
    });
}
