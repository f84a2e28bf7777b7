//! Pruning, in any order with the other changes of a migration. The harness checks the invariants after each operation.

use cairn_state_machine::operation::{MigrationChange, PruneChange, TargetChange};
use cairn_state_machine::rows::migration::{FileSource, MigrationRow, MigrationSettings, MigrationState};
use cairn_state_machine::rows::takeover::{PRUNE_BATCH_KEYS_MAX, PruneProgress, PruneRow};
use cairn_state_machine::rows::target::{TargetKind, TargetRow};
use proptest::prelude::*;

use super::history::with_history;
use super::*;

#[derive(Debug, Clone)]
enum Step {
    Change(Box<MigrationChange>),
    EndPass,
    /// Proposes the largest possible batch.
    Batch,
}

fn start() -> MigrationChange {
    let settings = crate::formats::migration::migration().settings;
    MigrationChange::Start(MigrationSettings { files: Some(FileSource::default()), ..settings })
}

fn step() -> impl Strategy<Value = Step> {
    let changes = vec![
        start(),
        MigrationChange::Prune(PruneChange::Start),
        MigrationChange::Prune(PruneChange::Stop),
        MigrationChange::Repeat { copy: true, delete: true },
        MigrationChange::Finish { force: true },
        MigrationChange::Cancel,
        MigrationChange::Clean,
    ];
    prop_oneof![6 => proptest::sample::select(changes).prop_map(|it| Step::Change(it.into())), 3 => Just(Step::EndPass), 1 => Just(Step::Batch)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn pruning_never_meets_a_pass_that_deletes_and_takes_no_batch_after_a_stop(steps in proptest::collection::vec(step(), 30)) {
        let (mut harness, bucket) = with_history(1000, 1000);
        let target = TargetChange::Add(TargetRow::new(TargetKind::Files, "/old".into(), vec![1]));
        harness.succeed(vec![Operation::Target("old".into(), target), Operation::Migration(bucket, start())]);
        // `None` until the source is first pruned.
        let mut is_running = None;
        for (number, step) in steps.into_iter().enumerate() {
            let row = harness.get::<MigrationRow>(&bucket).unwrap();
            let change = match step {
                Step::Change(change) => *change,
                Step::EndPass => MigrationChange::Advance { step: row.step, progress: row.progress, report: None, is_complete: true },
                Step::Batch => {
                    let step = harness.get::<PruneRow>(&bucket).map_or(row.step, |row| row.step);
                    let pending = vec![key(&format!("{number:1024}")); PRUNE_BATCH_KEYS_MAX];
                    let progress = PruneProgress { pending, ..PruneProgress::default() };
                    MigrationChange::Prune(PruneChange::Advance { step, progress, is_complete: false })
                }
            };
            let is_done = harness.one(GATEWAY, Operation::Migration(bucket, change.clone())) == Outcome::Done;
            match change {
                MigrationChange::Start(_) if is_done => is_running = None,
                MigrationChange::Prune(PruneChange::Start) => {
                    let is_cancelled = matches!(row.state, MigrationState::Cancelling | MigrationState::Cancelled);
                    assert_eq!(is_done, !(is_cancelled || row.deletes && row.state == MigrationState::Copying));
                    is_running = is_done.then_some(true).or(is_running);
                }
                MigrationChange::Prune(PruneChange::Stop) | MigrationChange::Cancel if is_done => is_running = is_running.and(Some(false)),
                MigrationChange::Prune(_) => assert_eq!(is_done, is_running == Some(true)),
                MigrationChange::Repeat { .. } => assert_eq!(is_done, row.state == MigrationState::Verified && is_running.is_none()),
                _ => {}
            }
        }
    }
}
