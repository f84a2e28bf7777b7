//! The verdict for each kind of observation.

use cairn_admin_api::api::node::{Liveness, Node};
use cairn_admin_api::api::problem::Problem;
use cairn_admin_api::api::status::{ExcludedDrive, Fullness};
use cairn_admin_api::format::safety::banner_lines;
use cairn_core::{FailureDomain, NodeId};

use super::*;
use crate::drives::report::LogReport;
use crate::status::problems::{self, Facts};

/// The verdict for a cluster of three voters with two drives each and the geometry 4+2. The closures first edit its healthy
/// status and observations.
fn verdict(change_status: impl FnOnce(&mut ClusterStatus), change: impl FnOnce(&mut Observations<'_>)) -> Verdict {
    let (mut status, mut reports) = (ClusterStatus::default(), BTreeMap::new());
    (status.data.as_of_index, status.metadata.voters) = (Some(1), 3);
    status.metadata.leader = Some("0".to_owned());
    for number in 0..3 {
        let (node, drives) = (number.to_string(), [DriveId(2 * number), DriveId(2 * number + 1)]);
        status.drives.extend(drives.map(|id| Drive { id: id.to_string(), node: node.clone(), ..Drive::default() }));
        status.nodes.push(Node { id: node.clone(), zone: node.clone(), is_voter: true, ..Node::default() });
        let log = Some(LogReport { copies: 2, drives: drives.into(), is_leader: number == 0, ..LogReport::default() });
        reports.insert(node, StorageReport { log, ..StorageReport::default() });
    }
    change_status(&mut status);
    let mut seen = Observations {
        lapses: Vec::new(),
        status: &status,
        margins: stripes("4+2", 2, 1),
        profiles: standard("4+2", FailureDomain::Node, &[2, 2, 2]),
        stores_domains: true,
        profile_changes: Vec::new(),
        reports,
        disks: BTreeMap::new(),
        faults_waiting: 0,
        leader_problem: None,
        read_only: None,
        read_only_remedy: None,
        plain_copies: None,
        parity_obstacle: None,
        witness_problem: None,
        hung_drives: Vec::new(),
        returning_drives: Vec::new(),
        is_log_stalled: false,
        has_lost_rows: false,
        broken_links: Vec::new(),
        names: Names::default(),
    };
    change(&mut seen);
    assess(&seen)
}

/// STANDARD, on nodes with these numbers of drives, each in a zone of its own.
fn standard(geometry: &str, domain: FailureDomain, drives: &[usize]) -> BTreeMap<ProfileId, ProfileFacts> {
    let scheme = Scheme { geometry: geometry.parse().unwrap(), domain };
    let shape = ClusterShape::new(drives.iter().copied().enumerate());
    [(ProfileId::STANDARD, ProfileFacts { class: "STANDARD".to_owned(), scheme, shape })].into()
}

fn stripes(geometry: &str, drives: i32, disks: usize) -> Option<Margins> {
    let margin = Margin { drives, disks: Some(disks), nodes: Some(1), zones: Some(1) };
    Some([((ProfileId::STANDARD, geometry.parse().unwrap()), margin)].into())
}

fn log<'a>(seen: &'a mut Observations<'_>, node: &str) -> &'a mut LogReport {
    seen.reports.get_mut(node).unwrap().log.as_mut().unwrap()
}

#[test]
fn level_follows_the_margin_before_a_scan_has_noticed() {
    let level = |geometry, drives| verdict(|_| {}, |seen| seen.margins = stripes(geometry, drives, 0)).level;
    assert_eq!([2, 1, 0, -1].map(|drives| level("4+2", drives)), [Safe, Degraded, AtRisk, MayBeUnreadable]);
    assert_eq!([level("2+2", 2), level("2+1", 1), level("1+0", 0)], [Safe, Degraded, AtRisk]);
    assert_eq!(verdict(|status| status.data.stripes_lost = 1, |_| {}).level, Lost);
}

#[test]
fn data_is_not_called_lost_while_a_lost_drive_is_returning() {
    let found = verdict(|status| status.data.stripes_lost = 1, |seen| seen.returning_drives = vec![DriveId(1)]);
    assert_eq!(found.level, MayBeUnreadable);
}

fn problems_of(
    change_status: impl FnOnce(&mut ClusterStatus),
    change: impl FnOnce(&mut Observations<'_>),
) -> Vec<Problem> {
    let mut status = ClusterStatus::default();
    let found = verdict(change_status, |seen| {
        change(seen);
        status = seen.status.clone();
    });
    status.set_verdict(found);
    status.set_problems(problems::collect(&status, &Facts::default()));
    status.problems()
}

/// The names of the problems while the repair leader does not respond and stripes are degraded.
fn causes_of(
    change_status: impl FnOnce(&mut ClusterStatus),
    change: impl FnOnce(&mut Observations<'_>),
) -> Vec<String> {
    let problems = problems_of(change_status, |seen| {
        seen.margins = stripes("4+2", 0, 0);
        seen.leader_problem = Some("no leader".to_owned());
        change(seen);
    });
    problems.into_iter().map(|problem| problem.name).collect()
}

#[test]
fn node_with_lost_drives_is_one_cause() {
    let kill = |status: &mut ClusterStatus| {
        status.nodes[0].liveness = Liveness::Dead;
        for drive in &mut status.drives[..2] {
            drive.state = DriveState::Lost;
            drive.chunks = 1;
        }
    };
    assert_eq!(causes_of(kill, |_| {}), ["node-down"]);
}

#[test]
fn failed_drive_hides_neither_another_failure_nor_lost_data() {
    let fail = |status: &mut ClusterStatus| {
        status.drives[0].problem = Some("I/O error".to_owned());
        status.data.stripes_lost = 1;
    };
    let found = causes_of(fail, |seen| {
        log(seen, "0").failed.insert(DriveId(0));
        log(seen, "1").failed.insert(DriveId(2));
    });
    assert_eq!(found, ["data-lost", "drive-failed", "drive-failed"]);
}

#[test]
fn plain_copies_are_a_detail_of_the_lost_drive() {
    let lose = |status: &mut ClusterStatus| {
        status.drives.truncate(2);
        status.drives[0].state = DriveState::Lost;
        status.drives[0].chunks = 1;
    };
    let found = problems_of(lose, |seen| {
        seen.margins = stripes("1+0", 0, 0);
        seen.plain_copies = Some(("STANDARD".to_owned(), "1+0".parse().unwrap()));
    });
    assert!(
        matches!(&found[..], [drive] if drive.name == "drive-failed" && drive.details[0].starts_with("NEW DATA")),
        "{found:?}"
    );
}

#[test]
fn effects_are_shown_if_no_failure_explains_them() {
    assert_eq!(causes_of(|_| {}, |_| {}), ["data-degraded", "redundancy-unknown"]);
}

#[test]
fn drive_that_only_the_log_has_dropped_gets_one_step() {
    let fail = |status: &mut ClusterStatus| {
        let excluded = ExcludedDrive { reason: "I/O error".to_owned(), out_of_space: false };
        status.metadata.excluded_drives.insert(DriveId(0).to_string(), excluded);
        (status.drives[0].write_errors, status.drives[0].available_bytes) = (1, Some(1));
    };
    let found = problems_of(fail, |seen| {
        log(seen, "0").failed.insert(DriveId(0));
        log(seen, "0").excluded.insert(DriveId(0), "I/O error".to_owned());
    });
    assert!(
        matches!(&found[..], [only] if only.name == "drive-failed" && only.next.contains("drive replace")),
        "{found:?}"
    );
}

#[test]
fn full_drive_is_not_recommended_for_replacement() {
    let fill = |status: &mut ClusterStatus| {
        (status.drives[1].problem, status.drives[1].out_of_space) = (Some("disk full".to_owned()), true);
    };
    let found = problems_of(fill, |_| {});
    assert!(matches!(&found[..], [only] if only.name == "drive-full" && !only.next.contains("replace")), "{found:?}");
}

#[test]
fn drive_that_may_be_needed_is_neither_closed_nor_removed() {
    for (fault, warning) in [(FaultKind::Detached, "do not restart"), (FaultKind::Failed, "keep it attached")] {
        for margin in [-1, 0] {
            let fail = |status: &mut ClusterStatus| {
                let drive = &mut status.drives[0];
                (drive.problem, drive.fault) = (Some("it fails".to_owned()), Some(fault));
                (drive.chunks, drive.available_bytes) = (1, Some(1));
            };
            let found = problems_of(fail, |seen| seen.margins = stripes("4+2", margin, 0));
            let drive = found.iter().find(|problem| problem.name == "drive-failed").unwrap();
            assert_eq!(drive.next.contains(warning), margin < 0, "{drive:?}");
        }
    }
}

#[test]
fn data_is_not_safe_before_it_has_been_checked() {
    assert_eq!(verdict(|status| status.data.as_of_index = None, |_| {}).level, Unknown);
    assert_eq!(verdict(|_| {}, |seen| seen.margins = None).level, Unknown);
    assert_eq!(verdict(|_| {}, |seen| seen.reports.clear()).level, Unprotected);
}

#[test]
fn bucket_that_moves_to_a_stronger_profile_is_not_safe_yet() {
    let moving = |seen: &mut Observations<'_>| {
        let (_, strong) = standard("3+3", FailureDomain::Node, &[2, 2, 2]).pop_first().unwrap();
        seen.profiles.insert(ProfileId(7), ProfileFacts { class: "STRONG".to_owned(), ..strong });
        seen.profile_changes.push(("photos".to_owned(), ProfileId(7)));
    };
    assert_eq!(verdict(|_| {}, moving).level, Degraded);
}

#[test]
fn full_storage_needs_attention_although_the_data_is_safe() {
    let fill = |status: &mut ClusterStatus| status.capacity.state = Fullness::Full;
    assert_eq!(verdict(fill, |_| {}).level, Safe);
    assert!(problems_of(fill, |_| {})[0].severity.needs_attention());
}

#[test]
fn metadata_margin_counts_the_log_of_each_voter() {
    assert_eq!(verdict(|_| {}, |_| {}).metadata, SafetyMargin { drives: Some(3), nodes: Some(1), zones: Some(1) });
    let weak = verdict(|_| {}, |seen| ["1", "2"].into_iter().for_each(|node| log(seen, node).copies = 1));
    assert_eq!((weak.level, weak.metadata.drives), (Unprotected, Some(1)));
    let kill = |status: &mut ClusterStatus| status.nodes[0].liveness = Liveness::Dead;
    assert_eq!(verdict(kill, |_| {}).problems(), ["node 0 is down"]);
    let failing = verdict(kill, |seen| log(seen, "2").failed = [DriveId(4)].into());
    assert_eq!(
        (failing.level, failing.metadata),
        (AtRisk, SafetyMargin { drives: Some(0), nodes: Some(0), zones: Some(0) })
    );
}

#[test]
fn diverged_voter_counts_as_failed() {
    let diverged = verdict(|status| status.nodes[0].diverged = Some("it differs".to_owned()), |_| {});
    assert_eq!((diverged.level, diverged.metadata.nodes), (SafetyLevel::Diverged, Some(0)));
}

#[test]
fn damaged_metadata_is_not_safe() {
    assert_eq!(verdict(|status| status.nodes[0].metadata_error = Some("damaged".to_owned()), |_| {}).level, Degraded);
    assert_eq!(
        verdict(|status| status.nodes[0].metadata_error = Some("damaged".to_owned()), |seen| seen.has_lost_rows = true)
            .level,
        SafetyLevel::Lost
    );
}

#[test]
fn shared_disk_is_safe_only_if_data_and_metadata_survive_it() {
    let sharing = |drives, disks_survived| {
        let share = |seen: &mut Observations<'_>| {
            seen.disks = (0..drives).map(|drive| (DriveId(drive), DriveId(0))).collect();
            seen.margins = stripes("4+2", 2, disks_survived);
        };
        verdict(|_| {}, share)
    };
    assert_eq!([sharing(2, 1), sharing(3, 0), sharing(4, 1)].map(|it| it.level), [Safe, Unprotected, Unprotected]);
    let banner: Vec<String> = banner_lines(&sharing(6, 0)).collect();
    assert_eq!(banner, ["  safety       all 6 drives share one disk, so a disk failure can lose data"]);
}

#[test]
fn volume_that_spans_disks_joins_their_drives() {
    let disks =
        (0..).zip(["a", "b", "b", "ab", "c"]).map(|(id, on)| (DriveId(id), on.chars().map(String::from).collect()));
    let groups =
        shared_disks(&[(String::new(), StorageReport { disks: disks.collect(), ..Default::default() })].into());
    assert_eq!((groups.len(), groups.values().collect::<BTreeSet<_>>().len()), (4, 1));
}

#[test]
fn runs_that_have_not_been_copied_to_a_new_drive_lower_the_margin() {
    let complete = verdict(|_| {}, |_| {});
    let copying = verdict(
        |_| {},
        |seen| seen.reports.values_mut().flat_map(|it| &mut it.log).for_each(|log| log.run_copies = Some(1)),
    );
    assert_eq!(copying.level, Degraded);
    assert!(copying.metadata.drives < complete.metadata.drives);
}

#[test]
fn broken_link_uses_up_the_margin_of_the_quorum_and_blames_no_disk() {
    for leader in 0..3 {
        let change = |status: &mut ClusterStatus| {
            status.nodes[leader].is_leader = true;
            status.drives[0].problem = Some("did not respond to the last scan".to_owned());
        };
        let mut status = ClusterStatus::default();
        let found = verdict(change, |seen| {
            seen.broken_links = vec![["0", "1"].map(str::to_owned)];
            status = seen.status.clone();
        });
        assert_eq!((found.level, found.metadata.nodes, found.metadata.zones), (Degraded, Some(0), Some(0)));
        status.set_verdict(found);
        let problems = problems::collect(&status, &Facts::default());
        assert!(matches!(&problems[..], [only] if only.name == "link-broken"), "{problems:?}");
    }
}

#[test]
fn no_drive_is_requested_for_one_that_has_been_replaced() {
    for replaced in [false, true] {
        let lose = |status: &mut ClusterStatus| {
            let drive = &mut status.drives[0];
            (drive.state, drive.chunks, drive.replaced) = (DriveState::Lost, 1, replaced);
            status.data.stripes_to_reencode = 1;
        };
        assert_eq!(problems_of(lose, |_| {})[0].next.contains("Too few drives"), !replaced);
    }
}

fn expose(seen: &mut Observations<'_>) {
    seen.margins.iter_mut().flatten().for_each(|(_, margin)| (margin.nodes, margin.zones) = (Some(0), Some(0)));
}

#[test]
fn data_that_does_not_survive_the_domain_of_its_profile_needs_attention() {
    assert_eq!(verdict(|_| {}, expose).level, Degraded);
    for (domain, level) in [(FailureDomain::Node, Safe), (FailureDomain::Zone, Degraded)] {
        let found = verdict(
            |_| {},
            |seen| {
                seen.profiles = standard("4+2", domain, &[2, 2, 2]);
                seen.margins.iter_mut().flatten().for_each(|(_, margin)| margin.zones = Some(0));
            },
        );
        assert_eq!(found.level, level, "{domain}");
    }
}

#[test]
fn exposed_data_is_reported_with_what_it_waits_for() {
    let next = |change: fn(&mut ClusterStatus)| problems_of(change, expose).remove(0).next;
    assert!(next(|_| {}).contains("after its next scan"));
    assert!(next(|status| status.repair.paused = true).contains("cairn repair resume"));
    assert!(next(|status| status.data.exposed.bytes_without_room = 3 << 30).contains("3.0 GiB"));
    for (stores_domains, command) in
        [(false, "profile apply BUCKET STANDARD"), (true, "set-default 4+2 --survives node")]
    {
        let needs_consent =
            |status: &mut ClusterStatus| status.data.exposed.classes_needing_consent = vec!["STANDARD".into()];
        let problems = problems_of(needs_consent, |seen| {
            expose(seen);
            seen.stores_domains = stores_domains;
        });
        assert!(problems[0].next.contains(command), "{}", problems[0].next);
    }
}

#[test]
fn profile_for_drives_is_unprotected_and_names_a_better_one() {
    let found = verdict(|_| {}, |seen| seen.profiles = standard("10+2", FailureDomain::Drive, &[4, 4, 2]));
    assert_eq!(found.level, Unprotected);
    assert!(found.findings[0].remedy.as_ref().unwrap().contains("set-default 4+2"), "{found:?}");
    let on_one_node = verdict(|_| {}, |seen| seen.profiles = standard("4+2", FailureDomain::Drive, &[6, 0, 0]));
    assert_eq!(on_one_node.level, Unprotected);
}

#[test]
fn status_says_when_writes_need_every_node() {
    let found = verdict(|_| {}, |seen| seen.profiles = standard("1+1", FailureDomain::Node, &[1, 1, 0]));
    assert_eq!((found.level, found.findings[0].kind), (Safe, FindingKind::WritesNeedEveryNode));
    let found = verdict(|_| {}, |seen| seen.profiles = standard("2+2", FailureDomain::Node, &[2, 2, 0]));
    assert!(found.findings[0].remedy.as_ref().unwrap().contains("set-default 1+1"), "{found:?}");
}

#[test]
fn full_drives_do_not_count_for_uploads_without_a_node() {
    let with_full = |drives: usize| {
        let fill = |status: &mut ClusterStatus| {
            status.standard = "4+2".to_owned();
            status.drives[..drives].iter_mut().for_each(|drive| drive.out_of_space = true);
        };
        verdict(fill, |_| {}).findings.iter().any(|finding| finding.kind == FindingKind::WritesNeedEveryNode)
    };
    // With four full drives, uploads have stopped already.
    assert_eq!([0, 1, 2, 3, 4].map(with_full), [false, false, true, true, false]);
}

#[test]
fn level_is_unknown_during_an_election() {
    assert_eq!(verdict(|status| status.metadata.leader = None, |_| {}).level, Unknown);
    assert_eq!(verdict(|_| {}, |seen| log(seen, "0").is_leader = false).level, Unknown);
}

#[test]
fn follower_whose_log_hangs_is_not_counted() {
    let found = verdict(|_| {}, |seen| log(seen, "2").is_stalled = true);
    assert_eq!((found.metadata.nodes, found.needs_attention), (Some(0), true));
}

#[test]
fn advice_for_exposed_data_keeps_its_parity_until_the_upgrade_is_finalized() {
    let remedy = |stores_domains: bool| {
        let found = verdict(
            |status| status.data.exposed.classes_needing_consent = vec!["STANDARD".to_owned()],
            |seen| {
                let margin = Margin { drives: 3, disks: Some(1), nodes: Some(0), zones: Some(0) };
                seen.margins = Some([((ProfileId::STANDARD, "6+3".parse().unwrap()), margin)].into());
                seen.profiles = standard("4+2", FailureDomain::Node, &[4, 4, 1, 1]);
                seen.stores_domains = stores_domains;
            },
        );
        found.findings.into_iter().find(|finding| finding.kind == FindingKind::TooFewNodes).unwrap().remedy.unwrap()
    };
    assert!(remedy(false).contains("set-default 5+3") && remedy(false).contains("profile apply"), "{}", remedy(false));
    assert!(remedy(true).contains("set-default 4+2") && !remedy(true).contains("profile apply"), "{}", remedy(true));
}

#[test]
fn voter_that_does_not_respond_to_the_leader_is_not_counted() {
    for (reporter, spare_voters) in [("0", 0), ("1", 1)] {
        let found = verdict(
            |status| {
                status.nodes[0].is_leader = true;
                status.nodes[2].id = NodeId(2).to_string();
            },
            |seen| log(seen, reporter).silent_voters = [NodeId(2)].into(),
        );
        assert_eq!(found.metadata.nodes, Some(spare_voters));
        assert_eq!(found.needs_attention, spare_voters == 0);
    }
}
