//! Tests of `scan::damage`.

use cairn_core::{ChunkName, DriveId, Geometry, LogIndex, SessionId, StripeId, StripeShape, WriteId};
use cairn_repair::scan::blocks::BadBlocks;
use cairn_repair::scan::damage::transition::{Damage, Event, Survey, Transition, transition};
use cairn_repair::scan::damage::{DamageReport, DamageSet, ENTRIES_MAX, ReportKind};
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};
use cairn_state_machine::{MapRows, Row};

#[test]
fn damage_is_tracked_until_the_chunk_is_replaced() {
    let write = |counter| WriteId { session: SessionId(1), counter };
    let (stripe, shape) = (
        StripeId(write(1)),
        StripeShape { geometry: Geometry::new(2, 1).unwrap(), chunk_bytes: 4096, block_bytes: 4096 },
    );
    let mut positions: Vec<_> =
        (1..=3).map(|drive| PlacedChunk { drive: DriveId(drive), write: write(drive) }).collect();
    let mut rows = MapRows::default();
    let put = |rows: &mut MapRows, positions: &[PlacedChunk]| {
        let row = StripeRow { shape, positions: positions.to_vec(), profile: None };
        rows.apply([(StripeRow::key(&stripe), Some(row.encode()))]);
    };
    put(&mut rows, &positions);
    let damage = DamageSet::default();
    let name = |position, counter| ChunkName { stripe, position, write: write(counter) };
    let found = |chunk, index| DamageReport::new(chunk, Some(LogIndex(index)));
    assert!(damage.record(found(name(0, 1), 5)) && damage.record(found(name(2, 3), 5)));
    assert!(
        damage.record(found(ChunkName { stripe: StripeId(write(9)), ..name(0, 9) }, 5)),
        "the stripe no longer exists"
    );
    let damaged = |rows: &MapRows, index| {
        Vec::from_iter(damage.retain_referenced(rows, LogIndex(index)).unwrap().into_iter().map(|chunk| chunk.position))
    };
    assert_eq!(damaged(&rows, 5), [0, 2]);
    assert_eq!(damage.snapshot().len(), 2, "the third entry was dropped");
    positions[0].write = write(7);
    put(&mut rows, &positions);
    assert_eq!(damaged(&rows, 6), [2], "one was rebuilt");
    // This report comes from a node that has applied index 9. It must be kept, although the rows at index 8 do not name its chunk
    // yet.
    assert!(damage.record(found(name(1, 8), 9)));
    assert_eq!(damaged(&rows, 8), [2]);
    positions[1].write = write(8);
    put(&mut rows, &positions);
    assert_eq!(damaged(&rows, 9), [1, 2]);
    // Neither a late check nor a scrub of the chunk that was replaced hides the damage of its replacement.
    damage.remove(name(1, 2));
    for index in [Some(LogIndex(8)), None] {
        assert!(damage.record(DamageReport::new(name(1, 2), index)));
        assert_eq!(damaged(&rows, 9), [1, 2]);
        assert!(damage.contains(name(1, 8)) && !damage.contains(name(1, 2)));
    }
    damage.remove(name(1, 8));
    assert!(!damage.contains(name(1, 8)) && damage.contains(name(2, 3)));
}

#[test]
fn damage_table_is_bounded() {
    let damage = DamageSet::default();
    let found = |counter| {
        let write = WriteId { session: SessionId(2), counter };
        DamageReport::new(ChunkName { stripe: StripeId(write), position: 0, write }, None)
    };
    assert!((0..ENTRIES_MAX as u64).all(|counter| damage.record(found(counter))));
    assert!(!damage.record(found(ENTRIES_MAX as u64)));
    assert!(damage.record(found(3)), "an existing entry can be recorded again");
}

#[test]
fn transitions_match_the_table_of_the_design_page() {
    let page = include_str!("../../../../../docs/design/repair.md");
    let table = page.lines().skip_while(|line| !line.starts_with("| Event |")).take_while(|line| !line.is_empty());
    let table = Vec::from_iter(table.map(|line| Vec::from_iter(line.trim_matches('|').split('|').map(str::trim))));
    let known = BadBlocks::from_iter([3]);
    let events = [
        ("New report", Event::Reported(ReportKind::New { referenced_at: None })),
        ("Repeated report", Event::Reported(ReportKind::Repeated)),
        ("Suspicion", Event::Suspected),
        ("Time for a recheck", Event::RecheckDue),
        ("A read begins", Event::ReadBegun),
        ("The chunk is read intact", Event::ReadIntact),
        ("A survey finds the known bad blocks", Event::Surveyed(known.clone())),
        ("A survey finds other bad blocks", Event::Surveyed(BadBlocks::from_iter([3, 4]))),
        ("Rows older than the report lack the chunk", Event::Unreferenced(LogIndex(4))),
        ("Other rows lack the chunk", Event::Unreferenced(LogIndex(5))),
    ];
    let states = [
        ("unknown", None),
        ("requested", Some(Survey::Requested)),
        ("begun", Some(Survey::Begun)),
        ("done", Some(Survey::Done)),
        ("recheck", Some(Survey::RecheckDue)),
    ];
    let name_of = |survey| states.iter().find(|(_, state)| *state == survey).unwrap().0;
    assert_eq!(table[0][1..], states.map(|(name, _)| name));
    assert_eq!(table.len(), 2 + events.len());
    for (row, (name, event)) in table[2..].iter().zip(events) {
        let mut expected = vec![name.to_owned()];
        for (_, survey) in states {
            let damage =
                |survey| Damage { survey, blocks: Some(known.clone().into()), referenced_at: Some(LogIndex(5)) };
            expected.push(match transition(survey.map(damage), event.clone()) {
                Transition::Forget if survey.is_none() => String::new(),
                Transition::Forget => "unknown".to_owned(),
                Transition::Keep(after) if Some(after.survey) == survey => String::new(),
                Transition::Keep(after) => name_of(Some(after.survey)).to_owned(),
                Transition::KeepAndReport(after) => format!("{}, report", name_of(Some(after.survey))),
            });
        }
        assert_eq!(*row, expected);
    }
}
