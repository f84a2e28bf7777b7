//! Examples of the rows and operations of a migration.

use cairn_core::{BucketId, WallTime};
use cairn_state_machine::Conditions;
use cairn_state_machine::operation::{Import, ImportPlace, MigrationChange, Operation, PruneChange, VersionChoice};
use cairn_state_machine::rows::change::ChangeRow;
use cairn_state_machine::rows::encryption::{Encryption, KeyHolder};
use cairn_state_machine::rows::foreign_id::ForeignId;
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::migration::{
    FileSource, Finding, ImportedVersion, MigrationKeyRow, MigrationPeriod, MigrationProgress, MigrationReportRow,
    MigrationRow, MigrationSettings, MigrationState, RemovedImportRow, Settled, Verification, Volume,
};
use cairn_state_machine::rows::object::Etag;
use cairn_state_machine::rows::takeover::{PruneProgress, PruneRow, PruneState, TakeoverRow, UsageDigests};

use super::{Examples, key, version};

const BUCKET: BucketId = BucketId(9 << 16);
const TIME: WallTime = WallTime(1_700_000_000_123);

pub(crate) fn migration() -> MigrationRow {
    let volume = Volume { versions: 7, bytes: 8 };
    let (target, source_bucket, expected) = ("old".into(), "photos".into(), Some(volume));
    let settings = MigrationSettings {
        target,
        source_bucket,
        all_versions: true,
        read_through: false,
        expected,
        files: None,
        unversioned: None,
    };
    let progress = MigrationProgress {
        cursor: Some(key()),
        settled: Settled::Through(key()),
        done: volume,
        counted: None,
        clock_lag: None,
        failed: 6,
        verification: Verification { equal: 1, changed: 2, missing: 3, extra: 4, different: 5, compared: None },
        error: Some("down".into()),
    };
    let (id, state, step) = (version(), MigrationState::Verifying, version());
    let (deletes, finishes) = (true, None);
    MigrationRow {
        id,
        settings,
        state,
        pass: 2,
        step,
        started: TIME,
        updated: TIME,
        progress,
        deletes,
        finishes,
        keeps_ids: None,
    }
}

fn report() -> MigrationReportRow {
    let findings = [Finding::Missing, Finding::Extra, Finding::Different, Finding::Failed("why".into())];
    MigrationReportRow { findings: findings.map(|finding| ("a".into(), finding)).into() }
}

pub(crate) fn prune_progress() -> PruneProgress {
    PruneProgress {
        cursor: Some(key()),
        pending: vec![key()],
        digests: UsageDigests(vec![1, 2]),
        pruned_keys: 3,
        freed_bytes: 4,
        kept_keys: 5,
        kept: vec![("a".into(), "why".into())],
        error: Some("degraded".into()),
    }
}

pub(super) fn rows(on: &mut impl Examples) {
    let mut from_files = migration();
    from_files.settings.files =
        Some(FileSource { digests: UsageDigests(vec![1, 2]), is_takeover: true, address: "/old".into() });
    from_files.progress.counted = from_files.settings.expected;
    on.row("migration_from_files", &BUCKET, from_files);
    on.row("migration_leftover", &BUCKET, MigrationReportRow { findings: vec![("a".into(), Finding::Leftover)] });
    on.row("prune", &BUCKET, PruneRow { state: PruneState::Stopped, step: version(), progress: prune_progress() });
    on.row("takeover", &(), TakeoverRow { digests: UsageDigests(vec![1, 2]) });
    on.row("migration", &BUCKET, migration());
    let changed = MigrationKeyRow { changed: true, next_rank: 3, ..MigrationKeyRow::default() };
    on.row("migration_key", &(BUCKET, key()), changed);
    on.row("migration_key_changed_at", &(BUCKET, key()), MigrationKeyRow { changed_at: Some(version()), ..changed });
    on.row("migration_key_recorded", &(BUCKET, key()), MigrationKeyRow { changed_time: Some(TIME), ..changed });
    let (etag, foreign_id) = (Some(Etag { md5: [1; 16], parts: None }), ForeignId::new("id").ok());
    let removed = ImportedVersion { modified: TIME, null: false, size: Some(7), etag, foreign_id };
    let encryption =
        Some(Encryption { holder: KeyHolder::Server, master: Some("m".into()), wrapped_key: vec![2].into() });
    on.row("removed_import", &(BUCKET, key(), version()), RemovedImportRow { version: removed, encryption });
    on.row("migration_assumed", &BUCKET, MigrationReportRow { findings: vec![("a".into(), Finding::AssumedOlder)] });
    let mut compared = migration();
    compared.progress.verification.compared = Some(1);
    on.row("migration_compared", &BUCKET, compared);
    let mut lagging = migration();
    lagging.progress.clock_lag = Some(9);
    on.row("migration_clock_lag", &BUCKET, lagging);
    let mut unversioned = migration();
    unversioned.settings.unversioned = Some(true);
    on.row("migration_unversioned", &BUCKET, unversioned);
    let migrations = Some(vec![MigrationPeriod::of(&MigrationRow { state: MigrationState::Finished, ..migration() })]);
    on.row("history_with_migrations", &BUCKET, HistoryRow { migrations, ..HistoryRow::new(version(), TIME) });
    on.row("migration_report", &BUCKET, report());
    on.row("change_imported", &(BUCKET, version()), ChangeRow { imported: Some(true), ..super::history::change() });
}

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    let MigrationRow { settings, progress, step, .. } = migration();
    let changes = [
        ("start_migration", MigrationChange::Start(settings)),
        ("advance_migration", MigrationChange::Advance { step, progress, report: Some(report()), is_complete: true }),
        ("repeat_migration", MigrationChange::Repeat { copy: true, delete: false }),
        ("finish_migration", MigrationChange::Finish { force: true }),
        ("cancel_migration", MigrationChange::Cancel),
        ("clean_migration", MigrationChange::Clean),
        ("start_pruning", MigrationChange::Prune(PruneChange::Start)),
        ("stop_pruning", MigrationChange::Prune(PruneChange::Stop)),
        (
            "advance_pruning",
            MigrationChange::Prune(PruneChange::Advance { step, progress: prune_progress(), is_complete: true }),
        ),
    ];
    let import = |(name, place)| {
        let (version, conditions) = (VersionChoice::Newest, Conditions::default());
        let delete = Operation::DeleteObject { bucket: BUCKET, key: key(), version, conditions, bypass: None };
        (name, Import { migration: step, place, null: true, modified: TIME, foreign_id: None }.of(delete))
    };
    let imports = [("import_at_rank", ImportPlace::Rank(2)), ("import_after", ImportPlace::After(step))].map(import);
    changes.map(|(name, change)| (name, Operation::Migration(BUCKET, change))).into_iter().chain(imports).collect()
}
