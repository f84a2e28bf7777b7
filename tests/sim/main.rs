//! Deterministic simulation: the production code on simulated disks, networks and clocks, in one thread. A failure
//! prints its seed, which `CAIRN_SEED` replays.
//!
//! - [`world`]: a standalone server with crashes, checked against [`model`]
//! - [`cluster`]: several machines, their network, and concurrent clients
//! - [`client`]: an in-process S3 client
//! - [`seeds`]: which seeds run; [`coverage`]: what they have reached

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod client;
mod cluster;
mod coverage;
mod model;
mod pair;
mod panics;
mod seeds;
mod world;

use rand::RngExt;

use seeds::{Seeds, with_large_stack};
use world::World;

// The server's allocator. The system's allocator takes a tenth of a simulation's time.
#[cfg(all(target_os = "linux", feature = "jemalloc"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Server starts per simulation. Each ends in a crash or a clean stop.
const BOOTS: u32 = 6;

/// Simulates a standalone server and returns the trace.
fn simulate(seed: u64) -> Vec<String> {
    panics::start_recording();
    coverage::start_recording();
    let mut world = World::new(seed);
    for boot in 0..BOOTS {
        world.note(format!("boot {boot}"));
        let crash_after = world.rng.random_range(20..4000u64);
        let stops_cleanly = world.rng.random_ratio(1, 4);
        if !stops_cleanly {
            world.files.power_off_after(crash_after);
        }
        world.boot(true);
        if !stops_cleanly {
            world.files.crash();
        }
        world.files.stop_faults();
        if world.rng.random_ratio(1, 3) {
            world.lose_drives();
        }
    }
    world.note("final boot".to_owned());
    world.boot(false);
    world.trace
}

/// Runs a seed twice and checks that the traces are identical.
fn assert_deterministic(seed: u64, simulate: impl Fn(u64) -> Vec<String>) {
    let (first, second) = (simulate(seed), simulate(seed));
    for (line, (a, b)) in first.iter().zip(&second).enumerate() {
        assert_eq!(a, b, "seed {seed}, line {line}");
    }
    assert_eq!(first.len(), second.len());
}

#[test]
fn standalone_server_keeps_acknowledged_writes() {
    Seeds { test: "standalone_server_keeps", default_count: 8, long_count: 500 }.run(simulate);
}

#[test]
fn standalone_simulation_is_deterministic() {
    [7, 8].into_iter().for_each(|seed| assert_deterministic(seed, simulate));
}

#[test]
fn full_disk_accepts_writes_after_deletes() {
    let (large, small) = (3 << 20, 48 << 10);
    let mut orders = vec![[large, small, 0]];
    if cairn_harness::long() {
        orders.extend([[0, small, large], [large, 0, small], [small, large, 0], [small, 0, large], [0, large, small]]);
    }
    for order in orders {
        with_large_stack(move || World::new(3).fills_up_and_recovers(order));
    }
}

#[test]
fn no_period_ends_early() {
    Seeds { test: "no_period_ends", default_count: 2, long_count: 300 }.run(cluster::periods::simulate);
}

#[test]
fn leader_clock_jump_does_not_delay_repair() {
    with_large_stack(cluster::scenarios::leader_clock_jump);
}

#[test]
fn idempotency_token_is_found_despite_a_wrong_clock() {
    with_large_stack(cluster::scenarios::retry_through_wrong_clock);
}

#[test]
fn leader_avoids_a_preferred_zone_with_a_broken_link() {
    with_large_stack(cluster::sites::preferred_zone_with_a_broken_link);
}

#[test]
fn put_through_a_lagging_node_without_a_default_key_writes_no_plaintext() {
    with_large_stack(cluster::sites::stale_rows_let_no_plaintext_through_without_a_default_key);
}

#[test]
fn put_through_a_lagging_node_sees_every_earlier_change() {
    with_large_stack(cluster::sites::stale_rows_decide_no_put);
}

#[test]
fn lagging_node_refuses_no_key_that_is_valid() {
    with_large_stack(cluster::sites::stale_rows_refuse_no_key);
}

#[test]
fn three_sites_need_the_documented_round_trips() {
    with_large_stack(cluster::sites::latencies);
}

#[test]
fn three_sites_are_consistent_under_partitions() {
    Seeds { test: "three_sites_are", default_count: 1, long_count: 300 }.run(cluster::sites::simulate);
}

#[test]
fn follower_that_lost_the_end_of_its_log_catches_up() {
    with_large_stack(cluster::scenarios::follower_loses_log_tail);
}

#[test]
fn node_with_corrupt_epoch_record_rejoins() {
    with_large_stack(cluster::scenarios::epoch_record_rots);
}

#[test]
fn node_with_divergent_log_rejoins() {
    with_large_stack(cluster::scenarios::log_segment_is_misread_once);
}

#[test]
fn minority_stops_after_the_rollback_of_a_majority() {
    use cluster::rollback::{Choice, majority_is_rolled_back};
    with_large_stack(|| {
        majority_is_rolled_back(0, Choice::KeepMinority);
        majority_is_rolled_back(1, Choice::KeepMajority);
        majority_is_rolled_back(3, Choice::KeepMajority);
    });
}

#[test]
fn gossip_accepts_a_restored_node() {
    with_large_stack(cluster::rollback::start_counter_is_rolled_back);
}

#[test]
fn node_keeps_its_log_after_a_transient_read_error() {
    with_large_stack(cluster::rollback::log_read_fails_once);
}

#[test]
fn voter_that_gossip_never_lists_is_replaced() {
    with_large_stack(cluster::scenarios::voter_is_lost_in_a_blackout);
}

#[test]
fn concurrent_abort_does_not_fail_delete_bucket() {
    with_large_stack(cluster::scenarios::bucket_deletion_races_with_abort);
}

#[test]
fn deposed_leader_removes_no_voter() {
    with_large_stack(cluster::scenarios::isolated_leader_plans_a_removal);
}

#[test]
fn write_that_races_with_an_identical_rewrite_gets_409() {
    with_large_stack(cluster::scenarios::conditional_write_races_with_rewrite);
}

#[test]
fn interrupted_promotion_is_completed() {
    with_large_stack(cluster::scenarios::promotion_is_interrupted);
}

#[test]
fn sessions_survive_quorum_outage() {
    with_large_stack(cluster::scenarios::quorum_outage);
}

#[test]
fn broken_link_is_reported_until_it_is_repaired() {
    with_large_stack(cluster::scenarios::broken_link);
}

#[test]
fn healthy_cluster_shows_no_problem_for_a_month() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    with_large_stack(cluster::scenarios::healthy_month);
}

#[test]
fn outage_of_fifty_minutes_moves_no_data() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    with_large_stack(cluster::scenarios::two_machine_outage);
}

#[test]
fn log_drives_fail_and_are_replaced() {
    Seeds { test: "log_drives_fail", default_count: 4, long_count: 500 }.run(cluster::drive_replacement::simulate);
}

#[test]
fn two_logs_continue_on_one_drive_each() {
    Seeds { test: "two_logs_continue", default_count: 2, long_count: 300 }.run(cluster::log_failover::simulate);
}

#[test]
fn cluster_keeps_acknowledged_writes() {
    Seeds { test: "cluster_keeps", default_count: 8, long_count: 5_000 }.run(cluster::simulate);
}

#[test]
fn clusters_of_any_shape_survive_a_node() {
    Seeds { test: "clusters_of_any_shape", default_count: 2, long_count: 500 }.run(cluster::shapes::simulate);
}

#[test]
fn paged_listings_match_the_model() {
    Seeds { test: "paged_listings", default_count: 1, long_count: 100 }.run(cluster::listings::simulate);
}

#[test]
fn catalog_is_consistent_at_every_index() {
    Seeds { test: "catalog_is_consistent", default_count: 2, long_count: 500 }.run(cluster::tables::simulate);
}

#[test]
fn catalog_simulation_is_deterministic() {
    if cairn_harness::long_or_selected() {
        with_large_stack(|| assert_deterministic(1, cluster::tables::simulate));
    }
}

#[test]
fn features_work_together() {
    Seeds { test: "features_work", default_count: 1, long_count: 500 }.run(cluster::features::simulate);
}

#[test]
fn simulation_of_all_features_is_deterministic() {
    if cairn_harness::long_or_selected() {
        with_large_stack(|| {
            [1, 8].into_iter().for_each(|seed| assert_deterministic(seed, cluster::features::simulate))
        });
    }
}

#[test]
fn expiration_spares_an_object_whose_tag_was_just_removed() {
    with_large_stack(cluster::scenarios::untagging_races_with_expiration);
}

#[test]
fn storage_only_nodes_keep_acknowledged_writes() {
    Seeds { test: "storage_only_nodes", default_count: 2, long_count: 500 }.run(cluster::storage_only::simulate);
}

#[test]
fn members_and_storage_only_nodes_rebuild_onto_their_own_drives() {
    with_large_stack(cluster::storage_only::rebuild_on_every_node);
}

#[test]
fn garbage_of_all_nodes_is_collected_and_counted() {
    with_large_stack(cluster::storage_only::garbage_collection);
}

#[test]
fn disasters_are_recovered() {
    Seeds { test: "disasters_are", default_count: 4, long_count: 600 }.run(cluster::recovery::simulate);
}

#[test]
fn clone_never_mixes_its_history_into_the_backup() {
    Seeds { test: "clone_never", default_count: 1, long_count: 300 }.run(cluster::recovery::cloned::simulate);
}

#[test]
fn every_offered_point_restores_onto_new_drives() {
    Seeds { test: "every_offered_point", default_count: 1, long_count: 200 }.run(cluster::recovery::offsite::simulate);
}

#[test]
fn rolled_back_location_offers_only_points_that_restore() {
    Seeds { test: "rolled_back_location", default_count: 1, long_count: 200 }
        .run(cluster::recovery::offsite::rollback::simulate);
}

#[test]
fn backup_stays_incremental_under_a_new_repair_leader() {
    Seeds { test: "backup_stays", default_count: 1, long_count: 20 }.run(cluster::recovery::new_leader::simulate);
}

#[test]
fn cluster_simulation_is_deterministic() {
    assert_deterministic(3, cluster::simulate);
    coverage::assert_report_is_meaningful();
}

/// Postpones the metadata backup to the drives, whose stripes would upset exact counts.
fn rare_backups() -> cairn_backup::BackupConfig {
    cairn_backup::BackupConfig { interval: std::time::Duration::from_secs(86_400), ..Default::default() }
}
