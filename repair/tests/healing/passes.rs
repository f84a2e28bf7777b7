//! Background jobs read what has changed or is due, not all that is stored.

use std::time::Duration;

use cairn_core::WallTime;
use cairn_core::units::{KIB, MIB};
use cairn_metadata::Client;
use cairn_placement::BlockSize;
use cairn_repair::RepairConfig;
use cairn_state_machine::Row;
use cairn_state_machine::rows::bucket::BucketLedgerRow;
use cairn_state_machine::rows::lifecycle::{Day, Expiration, LifecycleRule, TransitionTime};
use cairn_test_support::memory_drives::DriveFault;
use tokio::time::sleep;

use crate::backup::put_empty_objects;
use crate::cluster::{Daemon, TestCluster, run, start_daemon};
use crate::history::until;
use crate::lifecycle::{configure, rule};
use crate::tiers::{COLD, add_profile, to_cold};

const SHORT_DAY: Duration = Duration::from_secs(24);

/// Starts a daemon whose reconciliation scan runs only once, at the start. Also returns the metadata client that its jobs use.
async fn start(cluster: &TestCluster, day: Duration) -> (Daemon, Client) {
    let config = RepairConfig {
        lifecycle_day: Day::from_seconds(day.as_secs().try_into().unwrap()),
        lifecycle_interval: RepairConfig::default().lifecycle_interval.min(day / 24),
        compact_interval: day / 24,
        scan_interval_min: 100 * day,
        ..RepairConfig::default()
    };
    let deps = cluster.deps().await;
    let client = deps.client.clone();
    (Daemon { status: deps.status.clone(), daemon: start_daemon(deps, config) }, client)
}

/// The number of rows that the jobs read during one day. That day begins when they have run for `after`.
fn rows_read(objects: u64, stripes: u64, rules: &[LifecycleRule], after: Duration, day: Duration) -> u64 {
    let mut rows = 0;
    run(async |cluster| {
        add_profile(cluster, COLD, "COLD", "3+3").await;
        put_empty_objects(cluster, 0..objects).await;
        for stripe in 0..stripes {
            cluster.put(BlockSize::Large, &[(&format!("large/{stripe}"), MIB + 1)]).await;
        }
        configure(cluster, rules.to_vec()).await;
        let (daemon, client) = start(cluster, day).await;
        sleep(after).await;
        let before = client.rows_read();
        assert!(after.is_zero() || before >= 2 * objects, "the first walks are counted");
        sleep(day).await;
        rows = client.rows_read() - before;
        daemon.daemon.stop().await;
    });
    rows
}

/// With `CAIRN_LONG=1` and `--nocapture`, this prints its figures.
#[test]
fn idle_day_reads_the_same_rows_for_any_number_of_objects() {
    let (objects, day) = match std::env::var_os("CAIRN_LONG") {
        Some(_) => (100_000, Duration::from_secs(24 * 3600)),
        None => (500, SHORT_DAY),
    };
    let rules = [LifecycleRule {
        expiration: Some(Expiration::Days(90)),
        abort_uploads_days: Some(7),
        ..to_cold("", TransitionTime::Days(30))
    }];
    let [few, many] = [1, 10].map(|scale| rows_read(scale * objects, scale * 2, &rules, SHORT_DAY.max(day / 12), day));
    println!("{few} rows with {objects} objects, {many} with ten times as many");
    assert!(few.abs_diff(many) < objects.min(few / 10), "{few} and {many}");
}

#[test]
fn rule_that_only_aborts_uploads_reads_no_versions() {
    let abort = LifecycleRule { abort_uploads_days: Some(7), ..rule("") };
    let logs = LifecycleRule { expiration: Some(Expiration::Days(1)), ..rule("logs/") };
    for rules in [vec![abort.clone()], vec![abort, logs]] {
        let [few, many] = [1, 1000].map(|objects| rows_read(objects, 0, &rules, Duration::ZERO, SHORT_DAY));
        assert!(few.abs_diff(many) < 100, "{few} and {many}");
    }
}

#[test]
fn change_ends_the_skipping_of_a_bucket() {
    run(async |cluster| {
        configure(cluster, vec![LifecycleRule { expiration: Some(Expiration::Date(WallTime(0))), ..rule("") }]).await;
        let (daemon, client) = start(cluster, SHORT_DAY).await;
        sleep(3 * SHORT_DAY).await;
        put_empty_objects(cluster, 0..1).await;
        sleep(SHORT_DAY).await;
        assert_eq!(
            BucketLedgerRow::get(&client.read_stale(), &cluster.bucket).unwrap().unwrap_or_default().versions,
            0
        );
        daemon.daemon.stop().await;
    });
}

#[test]
fn unresponsive_drive_causes_no_repeated_count_of_versions() {
    run(async |cluster| {
        put_empty_objects(cluster, 0..4000).await;
        cluster.put(BlockSize::Large, &[("a", 300 * KIB)]).await;
        cluster.set_fault(&[6], Some(DriveFault::Unavailable));
        let (daemon, _) = start(cluster, Duration::from_secs(24 * 3600)).await;
        let report = || daemon.status.health_report().unwrap_or_default();
        let is_kept_for = async |scans: u64| {
            let before = report();
            for _ in 0..scans {
                daemon.status.request_scan();
                sleep(Duration::from_secs(5)).await;
            }
            report() == before
        };
        until(cluster, "the first count", || report().total.by_margin.contains_key(&1)).await;
        put_empty_objects(cluster, 4000..4001).await;
        assert!(is_kept_for(4).await, "a write is not counted at once");
        until(cluster, "the write is counted", || report().total.intact.versions == 4001).await;
        assert!(is_kept_for(20).await, "nothing has changed");
        cluster.set_fault(&[5], Some(DriveFault::Unavailable));
        assert!(!is_kept_for(1).await && report().total.by_margin.contains_key(&0));
        daemon.daemon.stop().await;
    });
}
