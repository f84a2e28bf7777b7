//! Which points a set of files can restore, and which files may be deleted. In these tests an entry's time equals its index.

use cairn_core::Entropy;
use cairn_core::entropy::SeededEntropy;

use super::*;

impl Catalog {
    fn with_base(mut self, timeline: u64, index: u64, runs: &[u128]) -> Self {
        let base = BaseName { timeline: LogIndex(timeline), next: LogIndex(index + 1), time: WallTime(index) };
        self.files.insert(FileName::Base(base), 1);
        self.files.extend(runs.iter().map(|run| (piece(*run, 0, None), 1)));
        self.bases.insert(base, runs.iter().copied().map(RunName).collect());
        self
    }

    fn with_log(mut self, timeline: u64, first: u64, last: u64) -> Self {
        let (timeline, time) = (LogIndex(timeline), WallTime(last));
        self.files
            .insert(FileName::Segment(SegmentName { timeline, first: LogIndex(first), last: LogIndex(last), time }), 1);
        self
    }

    /// The index of the base that is chosen.
    fn chosen(&self, target: RestoreTarget) -> Option<u64> {
        self.select(target).ok().map(|base| base.point().index.0)
    }

    fn pruned(mut self, start: u64, window: u64) -> Self {
        self.obsolete(WallTime(start), Duration::from_millis(window), LogIndex(0), &[])
            .iter()
            .for_each(|name| self.remove(name));
        self
    }
}

fn piece(run: u128, block: u32, next: Option<u32>) -> FileName {
    FileName::Piece(PieceName { run: RunName(run), block, next })
}

fn index(index: u64) -> RestoreTarget {
    RestoreTarget::Index(LogIndex(index))
}

fn two_bases() -> Catalog {
    Catalog::default().with_base(0, 10, &[1, 2]).with_log(0, 11, 25).with_base(0, 20, &[2, 3]).with_log(0, 22, 30)
}

#[test]
fn newest_base_before_the_target_is_chosen() {
    let catalog = two_bases();
    let chosen = [9, 10, 19, 20, 30, 31].map(|at| catalog.chosen(index(at)));
    assert_eq!(chosen, [None, Some(10), Some(10), Some(20), Some(20), None]);
    let chosen = [9, 15, 99].map(|at| catalog.chosen(RestoreTarget::Time(WallTime(at))));
    assert_eq!(chosen, [None, Some(10), Some(20)]);
    assert_eq!(catalog.chosen(RestoreTarget::Latest), Some(20));
    assert_eq!(catalog.ranges().len(), 1);
}

#[test]
fn gap_refuses_the_latest_point_and_names_what_is_left() {
    let catalog = two_bases().with_log(0, 32, 40);
    let error = catalog.select(RestoreTarget::Latest).unwrap_err().to_string();
    assert!(error.contains("incomplete") && error.contains("10 to 30"), "{error}");
    assert_eq!(catalog.chosen(RestoreTarget::Time(WallTime(35))), None);
    assert_eq!(catalog.chosen(index(30)), Some(20));
}

#[test]
fn timelines_are_not_mixed() {
    let catalog = two_bases().with_log(7, 31, 40);
    assert_eq!((catalog.chosen(index(35)), catalog.chosen(RestoreTarget::Latest)), (None, None));
    assert_eq!(catalog.with_base(7, 30, &[]).chosen(RestoreTarget::Latest), Some(30));
}

#[test]
fn run_is_complete_only_with_every_piece() {
    let mut catalog = Catalog::default();
    catalog.files.extend([(piece(1, 0, Some(4)), 1), (piece(1, 9, None), 1), (piece(2, 4, None), 1)]);
    assert_eq!(catalog.missing_block(RunName(1), 0), Some(4));
    catalog.files.insert(piece(1, 4, Some(9)), 1);
    assert_eq!(catalog.missing_block(RunName(1), 0), None);
}

#[test]
fn old_base_is_deleted_with_the_runs_that_only_it_needs() {
    assert_eq!(two_bases().obsolete(WallTime(19), Duration::ZERO, LogIndex(0), &[]), []);
    let pruned = two_bases().pruned(20, 0);
    assert_eq!((pruned.bases.len(), pruned.file_count()), (1, 5));
    assert!(pruned.piece(RunName(1), 0).is_none() && pruned.piece(RunName(2), 0).is_some());
}

#[test]
fn first_base_after_an_outdated_one_is_kept() {
    let mut catalog = two_bases().with_base(0, 30, &[3]);
    assert_eq!(catalog.clone().pruned(0, 1000).chosen(index(25)), Some(10));
    catalog.outdated.extend(catalog.bases.keys().next().copied());
    assert_eq!(catalog.pruned(0, 1000).chosen(index(25)), Some(20));
}

#[test]
fn replaced_timeline_is_kept_for_the_window_even_if_the_new_base_is_old() {
    let rolled_back = two_bases().with_base(7, 5, &[]);
    assert_eq!(rolled_back.clone().pruned(999, 0).chosen(index(30)), Some(20), "the new timeline has no date yet");
    let rolled_back = rolled_back.with_log(7, 6, 25);
    assert_eq!(rolled_back.clone().pruned(24, 0).chosen(index(30)), Some(20));
    assert_eq!(rolled_back.pruned(25, 0).chosen(index(30)), None);
}

#[test]
fn spared_timeline_loses_no_file() {
    let catalog = two_bases().with_base(7, 5, &[]).with_log(7, 6, 25);
    assert_eq!(catalog.obsolete(WallTime(999), Duration::ZERO, LogIndex(7), &[]), []);
}

#[test]
fn target_in_several_histories_needs_a_choice() {
    let targets = [index(15), index(28), RestoreTarget::Time(WallTime(28)), RestoreTarget::Latest];
    let mut with_rival = two_bases();
    with_rival.files.insert(FileName::parse("owner-000000000000000-rival-000000000000025").unwrap(), 1);
    for catalog in [with_rival, two_bases().with_base(7, 25, &[]).with_log(7, 26, 40)] {
        assert_eq!(targets.map(|target| catalog.require_one_history(target).is_ok()), [true, false, false, false]);
        let chosen = catalog.choose(LogIndex(0)).unwrap();
        assert!(targets.iter().all(|target| chosen.require_one_history(*target).is_ok()));
        assert_eq!(chosen.chosen(RestoreTarget::Latest), Some(20));
        assert!(catalog.choose(LogIndex(3)).is_err());
    }
}

#[test]
fn unauthenticated_names_do_not_raise_the_highest_index() {
    assert_eq!(two_bases().with_log(1 << 47, 1, 1 << 47).highest_index(), LogIndex(21));
}

#[test]
fn pruning_keeps_every_point_in_the_window_and_few_bases() {
    const WINDOW: u64 = 200;
    for seed in 0..20 {
        let (entropy, mut now) = (SeededEntropy::new(seed), 1);
        let mut all = Catalog::default().with_base(0, now, &[0]);
        let (mut catalog, mut gaps) = (all.clone(), 0);
        while now < 5 * WINDOW {
            let (first, choice) = (now + 1, entropy.next_u64() % 50);
            now += 1 + entropy.next_u64() % 9;
            let add = |catalog: Catalog| match choice {
                0 => catalog.with_base(0, now, &[now.into()]),
                1..20 => catalog.with_log(0, first, now).with_base(0, now, &[0, now.into()]),
                _ => catalog.with_log(0, first, now),
            };
            let start = now.saturating_sub(WINDOW);
            (all, catalog, gaps) = (add(all), add(catalog).pruned(start, WINDOW), gaps + u64::from(choice == 0));
            assert!(catalog.bases.len() as u64 <= BASES_PER_WINDOW + 3 + gaps, "seed {seed}");
            assert!(
                catalog.bases.values().flatten().all(|run| catalog.missing_block(*run, 0).is_none()),
                "seed {seed}"
            );
            for at in [start, (start + now) / 2, now] {
                assert_eq!(catalog.chosen(index(at)).is_some(), all.chosen(index(at)).is_some(), "seed {seed}, {at}");
            }
        }
    }
}

#[test]
fn point_other_than_the_newest_complete_one_is_restored_only_on_request() {
    let with_point = |mut catalog: Catalog, at| {
        let point =
            crate::DataPoint { timeline: LogIndex(0), index: LogIndex(at), time: WallTime(at), is_complete: true };
        catalog.files.insert(FileName::Point(point), 1);
        catalog
    };
    let selected =
        |catalog: &Catalog, target| [false, true].map(|force| Some(catalog.select_point(target, force).ok()?.index.0));
    assert_eq!(selected(&two_bases(), RestoreTarget::Latest), [None, Some(30)]);
    let catalog = with_point(two_bases(), 25);
    assert_eq!(selected(&catalog, RestoreTarget::Latest), [Some(25), Some(25)]);
    assert_eq!(selected(&catalog, index(30)), [Some(25), Some(30)]);
    let with_gap = with_point(catalog.with_log(0, 35, 40), 38);
    assert_eq!(selected(&with_gap, RestoreTarget::Latest), [None, Some(25)]);
    assert_eq!(selected(&with_gap, index(25)), [Some(25), Some(25)]);
}
