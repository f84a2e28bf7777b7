//! Drive classes and lifecycle transitions. Drives 1 to 6 are flash, and the others are hard disks.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_core::units::KIB;
use cairn_core::{DriveId, FailureDomain, NodeId, ObjectKey};
use cairn_metadata::query::{self, LocatedPlace, VersionEntry, VersionRequest};
use cairn_placement::{BlockSize, PendingExtent, PlaceError};
use cairn_repair::RepairConfig;
use cairn_repair::execute::profile_change;
use cairn_repair::status::jobs::RepairJobKind;
use cairn_state_machine::operation::{HistoryChange, NewContent, ProfileChange, RepairCommand};
use cairn_state_machine::rows::bucket::Versioning;
use cairn_state_machine::rows::config::{BucketConfig, BucketProfile};
use cairn_state_machine::rows::history::HistorySettings;
use cairn_state_machine::rows::lifecycle::{Day, LifecycleRule, Transition, TransitionTime};
use cairn_state_machine::rows::lock::BucketLock;
use cairn_state_machine::rows::manifest::ManifestId;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::topology::DriveState::{Active, Draining, Lost};
use cairn_state_machine::{Conditions, Operation};
use cairn_test_support::memory_drives::{DriveFault, seeded_bytes};

use crate::cluster::{Daemon, TestCluster, attributes, run, start_daemon};
use crate::lifecycle::{configure, propose, rule};
use crate::settings::order;

pub const COLD: ProfileId = ProfileId(1);
const DAY_SECONDS: u32 = 10;

pub async fn classify(cluster: &TestCluster, class: &str, drives: impl IntoIterator<Item = u64>) {
    for drive in drives.into_iter().map(DriveId) {
        propose(cluster, Operation::Profile(ProfileChange::SetDriveClass { drive, drive_class: Some(class.into()) }))
            .await;
    }
}

pub async fn confine(cluster: &TestCluster, class: &str, drives: &str) {
    propose(
        cluster,
        Operation::Profile(ProfileChange::SetDrives { class: class.into(), drive_class: Some(drives.into()) }),
    )
    .await;
}

pub async fn add_profile(cluster: &TestCluster, id: ProfileId, class: &str, geometry: &str) {
    let (class, geometry) = (class.into(), geometry.parse().unwrap());
    propose(
        cluster,
        Operation::Profile(ProfileChange::Put {
            id,
            class,
            geometry,
            from: None,
            allow_lower_redundancy: false,
            domain: None,
        }),
    )
    .await;
}

/// STANDARD on six flash drives, and COLD on six hard disks.
async fn tiers(cluster: &mut TestCluster, cold: &str) {
    cluster.add_nodes(6).await;
    classify(cluster, "flash", 1..=6).await;
    classify(cluster, "hdd", 7..=12).await;
    add_profile(cluster, COLD, "COLD", cold).await;
    confine(cluster, "STANDARD", "flash").await;
    confine(cluster, "COLD", "hdd").await;
}

async fn daemon(cluster: &TestCluster) -> Daemon {
    let (deps, lifecycle_day) = (cluster.deps().await, Day::from_seconds(DAY_SECONDS));
    Daemon {
        status: deps.status.clone(),
        daemon: start_daemon(deps, RepairConfig { lifecycle_day, ..RepairConfig::for_dev() }),
    }
}

pub fn to_cold(prefix: &str, time: TransitionTime) -> LifecycleRule {
    LifecycleRule { transitions: Some(vec![Transition { class: "COLD".into(), time, bytes_min: 0 }]), ..rule(prefix) }
}

async fn days(count: u32) {
    tokio::time::sleep(Duration::from_secs(u64::from(DAY_SECONDS * count))).await;
}

fn drives_in_use(cluster: &TestCluster) -> BTreeSet<u64> {
    cluster.rows().values().flat_map(|row| &row.positions).map(|placed| placed.drive.0).collect()
}

/// Each version under a prefix as `CLASS on DRIVES`, in the order of a listing.
fn placement(cluster: &TestCluster, prefix: &str) -> Vec<String> {
    let (view, bucket) = (cluster.client.read_stale(), cluster.bucket);
    let request = VersionRequest { bucket, prefix, delimiter: None, start_after: None, limit: usize::MAX };
    let describe = |entry| {
        let VersionEntry::Version { row, .. } = entry else { panic!("{entry:?}") };
        let ((attributes, content), mut classes) = (row.object().unwrap(), BTreeSet::new());
        for located in query::locate(&view, content, 0..attributes.size, usize::MAX).unwrap() {
            let LocatedPlace::Stripe { row, .. } = located.place else { panic!("an inline extent") };
            classes.extend(row.positions.iter().map(|placed| if placed.drive.0 <= 6 { "flash" } else { "hdd" }));
        }
        format!(
            "{} on {}",
            if attributes.profile == COLD { "COLD" } else { "STANDARD" },
            Vec::from_iter(classes).join("+")
        )
    };
    query::list_versions(&view, &request).unwrap().entries.into_iter().map(describe).collect()
}

async fn rebalance(cluster: &TestCluster, daemon: &Daemon) {
    order(cluster, RepairCommand::Rebalance).await;
    cluster
        .until(daemon, "no stripe is misplaced", |_, found| found.stripes_misplaced + found.stripes_degraded == 0)
        .await;
    cluster.read_all().await;
}

#[test]
fn rebuild_and_drain_use_another_class_only_if_their_own_has_no_drive() {
    run(async |cluster| {
        tiers(cluster, "4+2").await;
        cluster.fill().await;
        assert!(drives_in_use(cluster).into_iter().eq(1..=6));
        cluster.add_nodes(2).await;
        classify(cluster, "flash", 13..=14).await;
        let daemon = daemon(cluster).await;
        cluster.set_fault(&[2], Some(DriveFault::Unavailable));
        cluster.set_drive_state(&[2], Active, Lost).await;
        cluster.set_drive_state(&[3], Active, Draining).await;
        cluster
            .until(&daemon, "both are empty", |cluster, _| drives_in_use(cluster).into_iter().eq([1, 4, 5, 6, 13, 14]))
            .await;

        cluster.set_fault(&[4], Some(DriveFault::Unavailable));
        cluster.set_drive_state(&[4], Active, Lost).await;
        let rebuilt = cluster.until(&daemon, "a hard disk helps", |_, it| {
            it.stripes_misplaced == it.stripes && it.stripes_degraded == 0
        });
        assert!(rebuilt.await.stripes > 0 && cluster.geometries().keys().eq(["4+2"]));
        cluster.add_nodes(1).await;
        classify(cluster, "flash", [15]).await;
        rebalance(cluster, &daemon).await;
        assert!(drives_in_use(cluster).into_iter().eq([1, 5, 6, 13, 14, 15]));
        daemon.daemon.stop().await;
    });
}

#[test]
fn rebalance_narrows_stripes_to_a_small_class_and_they_widen_only_with_it() {
    run(async |cluster| {
        cluster.fill().await;
        classify(cluster, "flash", 1..=4).await;
        confine(cluster, "STANDARD", "flash").await;
        let daemon = daemon(cluster).await;
        days(3).await;
        assert!(cluster.geometries().keys().eq(["4+2"]), "nothing moves before a rebalance");
        cluster.until(&daemon, "all are misplaced", |_, found| found.stripes_misplaced == found.stripes).await;
        rebalance(cluster, &daemon).await;
        days(3).await;
        assert!(drives_in_use(cluster).into_iter().eq(1..=4) && cluster.geometries().keys().eq(["2+2"]));
        classify(cluster, "flash", [5]).await;
        cluster.until(&daemon, "they are wider", |cluster, _| cluster.geometries().keys().eq(["3+2"])).await;
        assert!(drives_in_use(cluster).into_iter().eq(1..=5));
        daemon.daemon.stop().await;
    });
}

#[test]
fn transition_to_a_class_without_a_profile_changes_only_the_name() {
    run(async |cluster| {
        tiers(cluster, "4+2").await;
        cluster.put(BlockSize::Small, &[("a", KIB)]).await;
        let to = |class: &str, days| Transition { class: class.into(), time: TransitionTime::Days(days), bytes_min: 0 };
        let transitions = Some(vec![to("STANDARD_IA", 1), to("COLD", 5), to("GLACIER_IR", 10)]);
        configure(cluster, vec![LifecycleRule { transitions, ..rule("") }]).await;
        let daemon = daemon(cluster).await;
        for (passed, name, placed) in [
            (3, Some("STANDARD_IA"), "STANDARD on flash"),
            (5, None, "COLD on hdd"),
            (5, Some("GLACIER_IR"), "COLD on hdd"),
        ] {
            days(passed).await;
            let row = query::newest(&cluster.client.read_stale(), cluster.bucket, &ObjectKey::new("a").unwrap());
            assert_eq!(row.unwrap().unwrap().object().unwrap().0.headers.class.as_deref(), name);
            assert_eq!(placement(cluster, ""), [placed]);
        }
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn insufficient_class_does_not_cost_redundancy() {
    run(async |cluster| {
        classify(cluster, "flash", 1..=2).await;
        confine(cluster, "STANDARD", "flash").await;
        cluster.put(BlockSize::Small, &[("too few", KIB)]).await;
        classify(cluster, "flash", 3..=4).await;
        cluster.set_fault(&[1, 2], Some(DriveFault::Unavailable));
        cluster.put(BlockSize::Small, &[("too few respond", KIB)]).await;
        assert_eq!(Vec::from_iter(cluster.geometries()), [("2+2".into(), 1), ("4+2".into(), 1)]);
        cluster.set_fault(&[1, 2], None);
        for node in 1..=6 {
            let zone = if node <= 4 { "a" } else { ["b", "c"][node as usize % 2] };
            propose(cluster, Operation::SetZone(NodeId(node), zone.into())).await;
        }
        let lacks_drives =
            |cluster: &TestCluster| cluster.stripes.topology.layout().unwrap().lacks_drives(ProfileId::STANDARD);
        assert!(!lacks_drives(cluster), "no stripe could survive the loss of a zone");
        cluster.add_nodes(2).await;
        for (node, zone) in [(7, "b"), (8, "c")] {
            propose(cluster, Operation::SetZone(NodeId(node), zone.into())).await;
        }
        assert!(lacks_drives(cluster), "the class is in one zone of three");
    });
}

#[test]
fn transitions_move_due_versions_and_a_profile_change_leaves_them() {
    run(async |cluster| {
        tiers(cluster, "3+3").await;
        let (bucket, settings) =
            (cluster.bucket, HistorySettings { window: 3600, guaranteed: 0, limit: None, schedule: None });
        propose(cluster, Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled }).await;
        propose(
            cluster,
            Operation::History(
                bucket,
                HistoryChange::Configure { from: None, to: Some(settings), administrator: true },
            ),
        )
        .await;
        // More than a page of versions.
        let names: Vec<String> = (0..300).map(|number| format!("logs/{number}")).collect();
        cluster.put(BlockSize::Small, &names.iter().map(|name| (name.as_str(), 100)).collect::<Vec<_>>()).await;
        for _ in 0..3 {
            cluster.put(BlockSize::Large, &[("doc", 1100 * KIB)]).await;
        }
        let noncurrent = TransitionTime::Noncurrent { days: 1, newer_versions: Some(1) };
        configure(cluster, vec![to_cold("logs/", TransitionTime::Days(3)), to_cold("doc", noncurrent)]).await;
        let newest = |cluster: &TestCluster| {
            query::newest(&cluster.client.read_stale(), bucket, &ObjectKey::new("logs/7").unwrap()).unwrap().unwrap()
        };
        let (before, first) = (newest(cluster), daemon(cluster).await);
        let docs = ["STANDARD on flash", "STANDARD on flash", "COLD on hdd"];
        cluster.until(&first, "the oldest version has moved", |cluster, _| placement(cluster, "doc") == docs).await;
        assert_eq!(placement(cluster, "logs/"), ["STANDARD on flash"; 300], "nothing moves early");
        first.daemon.stop().await;

        let second = daemon(cluster).await;
        cluster
            .until(&second, "the logs have moved", |cluster, _| placement(cluster, "logs/") == ["COLD on hdd"; 300])
            .await;
        let after = newest(cluster);
        assert_eq!(
            (after.version, after.modified, after.revision()),
            (before.version, before.modified, before.revision())
        );

        add_profile(cluster, ProfileId(2), "NARROW", "2+2").await;
        confine(cluster, "NARROW", "flash").await;
        let config = BucketConfig::Profile(BucketProfile {
            profile: ProfileId(2),
            reencoded: false,
            allow_lower_redundancy: false,
        });
        propose(cluster, Operation::PutBucketConfig { id: bucket, config }).await;
        let is_complete =
            |cluster: &TestCluster| profile_change::unfinished(&cluster.client.read_stale()).unwrap().is_empty();
        cluster.until(&second, "the bucket is re-encoded", |cluster, _| is_complete(cluster)).await;
        assert!(cluster.geometries().keys().eq(["2+2", "3+3"]));
        assert_eq!(
            (placement(cluster, "doc"), placement(cluster, "logs/")),
            (docs.map(String::from).into(), vec!["COLD on hdd".into(); 300])
        );
        cluster.read_all().await;
        second.daemon.stop().await;
    });
}

fn extent(cluster: &TestCluster, name: &str) -> PendingExtent {
    let (bucket, key, data) = (cluster.bucket, ObjectKey::new(name).unwrap(), seeded_bytes(99, 5000));
    PendingExtent { id: None, bucket, key, part: None, offset: 0, data, cipher: None, origin: None, frames: None }
}

#[test]
fn full_class_refuses_writes_and_leaves_the_other_drives_alone() {
    run(async |cluster| {
        tiers(cluster, "4+2").await;
        cluster.set_fault(&[7, 8, 9, 10], Some(DriveFault::OutOfSpace));
        let refused = cluster.stripes.place(COLD, BlockSize::Small, &[extent(cluster, "cold")]).await;
        assert!(matches!(refused, Err(PlaceError::Full)), "{refused:?}");
        cluster.put(BlockSize::Small, &[("hot", KIB)]).await;
        assert_eq!(placement(cluster, ""), ["STANDARD on flash"]);
    });
}

/// Writes an object whose one extent is listed in a manifest.
async fn put_with_manifest(cluster: &mut TestCluster, name: &str) {
    let extent = extent(cluster, name);
    let PendingExtent { bucket, key, data, .. } = extent.clone();
    let placed = cluster.stripes.place(ProfileId::STANDARD, BlockSize::Large, &[extent]).await.unwrap();
    let (manifest, session, profile) = (ManifestId(placed.write()), placed.write().session, ProfileId::STANDARD);
    let page = Operation::AddManifestPage { manifest, page: 0, extents: placed.extents().collect(), profile };
    let (attributes, content) = (attributes(&data), NewContent::Manifest(manifest));
    let put = Operation::PutObject { bucket, key, attributes, content, conditions: Conditions::default(), session };
    cluster.stripes.commit(&mut [placed], vec![page, put]).await.unwrap();
    cluster.objects.insert(name.into(), data);
}

#[test]
fn shared_data_does_not_move_to_a_class_with_less_parity() {
    shared_data_stays("5+1", FailureDomain::Node);
}

#[test]
fn shared_data_does_not_move_to_a_class_with_a_smaller_failure_domain() {
    shared_data_stays("4+2", FailureDomain::Drive);
}

/// STANDARD is 4+2 and survives a node. COLD has this geometry and this failure domain.
fn shared_data_stays(cold: &str, domain: FailureDomain) {
    run(async |cluster| {
        tiers(cluster, cold).await;
        for (id, class, geometry, domain) in
            [(ProfileId::STANDARD, "STANDARD", "4+2", FailureDomain::Node), (COLD, "COLD", cold, domain)]
        {
            let (class, geometry, domain) = (class.into(), geometry.parse().unwrap(), Some(domain));
            let change =
                ProfileChange::Put { id, class, geometry, from: Some(geometry), allow_lower_redundancy: true, domain };
            propose(cluster, Operation::Profile(change)).await;
        }
        cluster.put(BlockSize::Small, &[("old/alone", KIB), ("old/ranges", KIB)]).await;
        put_with_manifest(cluster, "old/manifest").await;
        let (bucket, session) = (cluster.bucket, cluster.client.begin_write().id().session);
        for name in ["manifest", "ranges"] {
            let key = ObjectKey::new(format!("old/{name}")).unwrap();
            let row = query::newest(&cluster.client.read_stale(), bucket, &key).unwrap().unwrap();
            let content = NewContent::Shared { bucket, key, version: row.version, range: None, at: None };
            let (key, attributes) = (ObjectKey::new(name).unwrap(), row.object().unwrap().0.clone());
            propose(
                cluster,
                Operation::PutObject { bucket, key, attributes, content, conditions: Conditions::default(), session },
            )
            .await;
        }
        configure(cluster, vec![to_cold("old/", TransitionTime::Days(0))]).await;
        let daemon = daemon(cluster).await;
        days(3).await;
        assert_eq!(placement(cluster, "old/"), ["COLD on hdd", "STANDARD on flash", "STANDARD on flash"]);
        cluster.delete("manifest").await;
        cluster.delete("ranges").await;
        cluster
            .until(&daemon, "they move when the copies are gone", |cluster, _| {
                placement(cluster, "") == ["COLD on hdd"; 3]
            })
            .await;

        propose(cluster, Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled }).await;
        propose(cluster, Operation::LockBucket { id: bucket, lock: BucketLock { default: None } }).await;
        cluster.put(BlockSize::Small, &[("old/lockable", KIB)]).await;
        days(3).await;
        assert_eq!(placement(cluster, "old/lockable"), ["STANDARD on flash"]);
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn transitions_wait_for_the_drives_of_their_class() {
    run(async |cluster| {
        tiers(cluster, "4+2").await;
        classify(cluster, "spare", 9..=12).await;
        cluster.put(BlockSize::Small, &[("key", KIB)]).await;
        configure(cluster, vec![to_cold("", TransitionTime::Days(0))]).await;
        let daemon = daemon(cluster).await;
        days(3).await;
        let jobs = daemon.status.jobs().all(cluster.clock.elapsed());
        let reason =
            jobs.iter().find(|job| job.kind == RepairJobKind::Transition).and_then(|job| job.blocked_by.clone());
        assert!(reason.is_some_and(|reason| reason.contains("too few drives")), "{jobs:?}");
        assert_eq!(placement(cluster, ""), ["STANDARD on flash"]);
        classify(cluster, "hdd", 9..=12).await;
        cluster.until(&daemon, "it has moved", |cluster, _| placement(cluster, "") == ["COLD on hdd"]).await;
        daemon.daemon.stop().await;
    });
}
