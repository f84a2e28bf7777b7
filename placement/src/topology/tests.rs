//! Tests of the geometry, the drives and the capacity that a layout gives to writes.

use cairn_core::units::GIB;
use cairn_core::{SessionId, StripeId, WallTime, WriteId};
use cairn_state_machine::MapRows;

use super::*;

const STANDARD: ProfileId = ProfileId::STANDARD;

/// Node N has the drives 100 N, 100 N + 1 and so on. Without a `geometry`, STANDARD has the default for these nodes.
fn rows(nodes: &[usize], geometry: Option<&str>) -> MapRows {
    let mut rows = MapRows::default();
    let geometry = match geometry {
        Some(text) => text.parse().unwrap(),
        None => ClusterShape::new(nodes.iter().map(|&drives| ("", drives))).default_scheme().geometry,
    };
    rows.0.insert(ProfileRow::key(&STANDARD), ProfileRow::new("STANDARD", geometry).encode());
    for (number, &drives) in (0..).zip(nodes) {
        let node = NodeRow {
            zone: String::new(),
            joined: WallTime(0),
            voter: None,
            no_vote_since: None,
            address: None,
            name: None,
        };
        rows.0.insert(NodeRow::key(&NodeId(number)), node.encode());
        for index in 0..drives as u64 {
            put_drive(&mut rows, 100 * number + index, DriveState::Active, 1);
        }
    }
    rows
}

fn put_drive(rows: &mut MapRows, drive: u64, state: DriveState, weight: u32) {
    let (since, changed) = (LogIndex(1), WallTime(0));
    let row = DriveRow { node: NodeId(drive / 100), weight, state, since, changed, label: String::new(), class: None };
    rows.0.insert(DriveRow::key(&DriveId(drive)), row.encode());
}

/// The geometry of a write while the nodes in `down` are down and those in `full` are full, and what it survives.
fn written(layout: &Layout, down: &[u64], full: &[u64]) -> String {
    let usable = layout.usable(|drive| !down.contains(&(drive.0 / 100)));
    let is_full = |drive: DriveId| full.contains(&(drive.0 / 100));
    let impaired = ImpairedDrives { full: usable.iter().filter(|it| is_full(*it)).collect(), ..Default::default() };
    let wanted = layout.scheme(STANDARD);
    let targets = match layout.targets(STANDARD, wanted, usable, impaired, &is_full) {
        Ok(targets) => targets,
        Err(Shortage::Space) => return "refused".to_owned(),
        Err(Shortage::Drives) => return "too few drives".to_owned(),
    };
    let geometry = targets.scheme.geometry;
    let stripe = StripeId(WriteId { session: SessionId(1), counter: 1 });
    let drives = targets.ring.place(stripe, geometry, &|drive| targets.drives.contains(drive)).unwrap();
    match geometry.domains_survived(drives.iter().map(|drive| Some(drive.0 / 100))) {
        0 => format!("{geometry}, degraded"),
        _ => geometry.to_string(),
    }
}

/// The table in docs/design/failure-domains.md.
#[test]
fn geometry_follows_the_nodes_that_are_up_and_have_room() {
    let table: [(&[usize], [&str; 3]); 8] = [
        (&[1, 1, 1], ["2+1", "1+1", "1+1"]),
        (&[2, 2, 2], ["4+2", "2+2", "2+2"]),
        (&[6, 6, 6], ["8+4", "4+4", "4+4"]),
        (&[4, 4, 2], ["4+2", "2+2", "2+2"]),
        (&[3, 2, 1], ["2+2", "1+2", "2+2"]),
        (&[6, 2, 2, 2], ["6+3", "3+3", "4+3"]),
        (&[2, 2, 0], ["1+1", "1+1, degraded", "refused"]),
        (&[4, 4, 0], ["2+2", "2+2, degraded", "refused"]),
    ];
    for (nodes, expected) in table {
        let layout = Layout::read(&rows(nodes, None)).unwrap();
        let smallest = nodes.iter().rposition(|&drives| drives > 0).unwrap() as u64;
        let found = [written(&layout, &[], &[]), written(&layout, &[0], &[]), written(&layout, &[], &[smallest])];
        assert_eq!(found, expected, "{nodes:?}");
    }
}

#[test]
fn lack_of_space_does_not_excuse_a_degraded_write() {
    let layout = Layout::read(&rows(&[6, 6, 6], None)).unwrap();
    assert_eq!(written(&layout, &[], &[0, 1]), "refused");
    assert_eq!(written(&layout, &[0], &[0, 1]), "refused", "it would also be refused with all nodes up");
    assert_eq!(written(&layout, &[0], &[1]), "2+4, degraded");
    assert_eq!(written(&layout, &[0], &[1, 2]), "refused");
    assert_eq!(written(&layout, &[0, 1, 2], &[]), "too few drives");
}

#[test]
fn node_whose_drives_are_lost_still_counts_as_down() {
    let mut rows = rows(&[4, 4, 0], None);
    (0..4).for_each(|drive| put_drive(&mut rows, drive, DriveState::Lost, 1));
    let layout = Layout::read(&rows).unwrap();
    assert_eq!(layout.scheme(STANDARD).domain, FailureDomain::Node);
    assert_eq!(written(&layout, &[], &[]), "2+2, degraded");
}

#[test]
fn profile_for_drives_keeps_its_width() {
    let layout = Layout::read(&rows(&[6, 6, 6], Some("12+2"))).unwrap();
    assert_eq!(written(&layout, &[], &[]), "12+2, degraded");
    assert_eq!(written(&layout, &[], &[0, 1]), "4+2, degraded");
}

/// The usable GiB of empty drives, given their sizes in GiB for each node.
fn usable_gib(sizes: &[&[u32]]) -> u64 {
    let mut rows = rows(&Vec::from_iter(sizes.iter().map(|drives| drives.len())), None);
    let mut space = BTreeMap::new();
    for (node, drives) in (0..).zip(sizes) {
        for (drive, &gib) in (100 * node..).zip(*drives) {
            put_drive(&mut rows, drive, DriveState::Active, gib);
            space.insert(DriveId(drive), DriveSpace { filesystem: DriveId(drive), free_bytes: u64::from(gib) * GIB });
        }
    }
    let layout = Layout::read(&rows).unwrap();
    layout.capacity(STANDARD, layout.scheme(STANDARD), &space).usable_bytes / GIB
}

#[test]
fn capacity_counts_only_stripes_that_survive_a_node() {
    let shapes: [&[&[u32]]; 5] = [
        &[&[260; 6], &[260; 6], &[200; 6]],
        &[&[1000; 4], &[1000; 4], &[1000; 2]],
        &[&[800; 6], &[1600; 6], &[1600; 6]],
        &[&[1000; 3], &[1000; 2], &[1000]],
        &[&[2000; 2], &[500; 2], &[]],
    ];
    for sizes in shapes {
        let nodes = || sizes.iter().map(|drives| u64::from(drives.iter().sum::<u32>()));
        // No placement that survives the largest node stores more than this.
        let bound = nodes().sum::<u64>() - nodes().max().unwrap();
        let usable = usable_gib(sizes);
        assert!(usable <= bound && usable * 100 >= bound * 85, "{usable} of {bound} GiB on {sizes:?}");
    }
}

#[test]
fn only_active_drives_are_in_the_layout() {
    let mut rows = rows(&[6], None);
    put_drive(&mut rows, 1, DriveState::Draining, 1);
    put_drive(&mut rows, 3, DriveState::Lost, 1);
    let layout = Layout::read(&rows).unwrap();
    assert_eq!(layout.standard.to_string(), "4+2");
    assert_eq!(layout.ring().count(&|_| true), 4);
    assert!(layout.is_active(DriveId(0)) && !layout.is_active(DriveId(1)));
}

#[test]
fn drives_are_avoided_unless_fault_tolerance_drops() {
    let table: [(&[usize], usize, usize); 6] =
        [(&[6], 1, 5), (&[3], 1, 3), (&[1; 6], 2, 4), (&[4; 3], 2, 10), (&[4; 3], 4, 8), (&[4; 3], 8, 12)];
    for (nodes, avoided, left) in table {
        let layout = Layout::read(&rows(nodes, Some("4+2"))).unwrap();
        let all = layout.active.all();
        let avoided = all.iter().take(avoided).collect();
        assert_eq!(layout.without_if_safe(all, &avoided, layout.scheme(STANDARD)).count(), left, "{nodes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn writes_to_many_drives_share_their_targets_until_something_changes() {
    let layout = Layout::read(&rows(&[100], None)).unwrap();
    let targets = |unwritable, slow| {
        let impaired = ImpairedDrives { slow: [DriveId(slow)].into(), ..ImpairedDrives::default() };
        let usable = layout.usable(|drive| *drive != DriveId(unwritable));
        layout.targets(STANDARD, layout.scheme(STANDARD), usable, impaired, &|_| false).unwrap().drives
    };
    let excluded = |targets: UsableDrives| (0..100).filter(|id| !targets.contains(DriveId(*id))).collect::<Vec<_>>();
    assert!(Arc::ptr_eq(&targets(1, 7).0, &targets(1, 7).0));
    assert_eq!(excluded(targets(2, 8)), [1, 8]);
    tokio::time::advance(2 * CHECK_AGE_MAX).await;
    assert_eq!(excluded(targets(2, 8)), [2, 8]);
}

#[test]
fn missing_standard_profile_is_an_error() {
    let mut rows = rows(&[1], None);
    rows.0.remove(&ProfileRow::key(&STANDARD));
    assert!(Layout::read(&rows).is_err());
}
