//! Targets for the metadata: the operation log, Raft's records, runs, rows, operations and backups.

use std::fmt::Debug;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_backup::Repository;
use cairn_backup::store::{DirectoryStore, StoreContext};
use cairn_core::clock::ManualClock;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{ClusterId, DriveId, LogIndex, NodeId, WallTime};
use cairn_journal::{Append, RecordName, WriterMode};
use cairn_lsm::run::block::BlockBuilder;
use cairn_lsm::run::format::{BlockIndex, Header, IndexBuilder, RunHash, Trailer, run_hash};
use cairn_lsm::{CompactionPolicy, LsmOptions, LsmSizes, LsmStore, RunId, RunRef, RunSet};
use cairn_metadata::restore::{RestoreTarget, restore};
use cairn_metadata::{BlockingMode, MetadataConfig, MetadataNode, StartMode};
use cairn_oplog::{LogDrive, LogIdentity, LogRecord, OpLog, OpLogError, Recovered, VoterId};
use cairn_state_machine::{Batch, MapRows, Operation, Outcome, Row, apply};
use cairn_test_support::faulty_fs::FaultyFs;
use minicbor::bytes::ByteVec;

use super::data::open_journal;
use super::server::FIXTURE;
use super::{SEPARATOR, checksum, dir, disk_with, read, replace, simulate, split};

/// `start` counts the earlier starts of the log. It seeds the entropy, so that each start draws a new epoch id.
async fn open_log(disk: &FaultyFs, start: u64) -> Result<(OpLog, Recovered), OpLogError> {
    let drives = vec![LogDrive { id: DriveId(1), dir: dir(), files: disk.shared() }];
    let identity = LogIdentity { cluster: ClusterId(1), node: NodeId(2), voter: VoterId(3) };
    let options = cairn_oplog::Options::new(ManualClock::at(WallTime(1)));
    let options = cairn_oplog::Options { initialized: start > 0, segment_bytes: 4 << 20, ..options };
    OpLog::open(drives, identity, options, SeededEntropy::new(start), WriterMode::Task).await
}

/// The parts of the input are the name, header and body of each record in the log's journal.
pub fn oplog(input: &[u8]) -> bool {
    let disk = disk_with([]);
    let (mut journal, _) = open_journal(&disk, &dir().join("log"), b"oplog\0\0\0").unwrap();
    let record = |[name, header, body]: &[&[u8]; 3]| {
        Some(Append::new(RecordName::from_slice(name)?, header.to_vec().into(), vec![body.to_vec().into()]))
    };
    journal.append_group(split(input, SEPARATOR).as_chunks().0.iter().filter_map(record).collect()).unwrap();
    journal.close().unwrap();
    let recover = async || {
        let (log, mut recovered) = open_log(&disk, 2).await?;
        while recovered.next().await?.is_some() {}
        let first_index = recovered.next_index.unwrap_or(0);
        log.append(vec![LogRecord::Append { first_index, entries: vec!["new".into()] }])?.await?;
        assert_eq!(log.read(first_index..first_index + 1, 1).await?, ["new"]);
        log.close().await
    };
    simulate(recover()).is_ok()
}

pub fn oplog_samples() -> Vec<Vec<u8>> {
    let (disk, payload) = (disk_with([]), || Bytes::from("payload"));
    let append = |first_index| LogRecord::Append { first_index, entries: vec![payload(); 3] };
    let first = [append(0), LogRecord::Vote { payload: payload() }, LogRecord::Truncate { from_index: 2 }];
    let purge = LogRecord::Purge { up_to_index: 1, payload: payload() };
    let second = [append(2), LogRecord::Checkpoint { payload: payload() }, purge];
    for (start, records) in [(0, first), (1, second)] {
        simulate(async {
            let (log, _) = open_log(&disk, start).await.unwrap();
            for record in records {
                log.append(vec![record]).unwrap().await.unwrap();
            }
            log.close().await.unwrap();
        });
    }
    let (journal, found) = open_journal(&disk, &dir().join("log"), b"oplog\0\0\0").unwrap();
    let records = found.iter().map(|info| journal.reader().read_record(info.location, &info.name).unwrap());
    let parts = records.map(|it| [it.header.info.name.as_bytes(), &it.header.header, &it.body].join(SEPARATOR));
    vec![parts.collect::<Vec<_>>().join(SEPARATOR)]
}

fn lsm_options(disk: &FaultyFs) -> LsmOptions {
    let entropy = SeededEntropy::new(0);
    LsmOptions { files: disk.shared(), entropy, sizes: LsmSizes::divided_by(64) }
}

fn config(voter: u64, start_mode: StartMode) -> MetadataConfig {
    let config = MetadataConfig::new(FIXTURE.node, voter, vec![dir()], 1);
    MetadataConfig { start_mode, blocking: BlockingMode::Inline, ..config }
}

/// The parts of the input are the vote, the committed position and the entries with which a member starts.
pub fn raft(input: &[u8]) -> bool {
    let parts: Vec<_> = split(input, SEPARATOR).into_iter().map(Bytes::copy_from_slice).collect();
    let Some(([vote, committed], entries @ [_, ..])) = parts.split_first_chunk() else { return false };
    let records = vec![
        LogRecord::Vote { payload: vote.clone() },
        LogRecord::Append { first_index: 0, entries: entries.to_vec() },
        LogRecord::Committed { payload: committed.clone() },
    ];
    let (disk, config) = (disk_with([]), config(FIXTURE.voter, StartMode::Restart));
    let start = async {
        let (log, _) = open_log(&disk, 0).await?;
        log.append(records)?.await?;
        log.close().await?;
        let ((log, recovered), clock) = (open_log(&disk, 1).await?, ManualClock::at(WallTime(1)));
        let node =
            MetadataNode::start(config, log, recovered, lsm_options(&disk), clock, SeededEntropy::new(0)).await?;
        let ready = tokio::time::timeout(Duration::from_secs(3), node.ready()).await;
        node.close().await?;
        anyhow::Ok(ready??)
    };
    simulate(start).is_ok()
}

pub fn raft_samples() -> Vec<Vec<u8>> {
    let vote = [vec![1], minicbor::to_vec((1, FIXTURE.voter, true)).unwrap()].concat();
    let committed = [vec![1], minicbor::to_vec(((1, 2),)).unwrap()].concat();
    vec![[&[vote, committed], &FIXTURE.entries[..4]].concat().join(SEPARATOR)]
}

const RUN: Header = Header { id: RunId(1), after: LogIndex(0), index: LogIndex(9) };
/// An input's run set can contain these placeholders, which are replaced by the length and the hash of its run.
const RUN_LENGTH: &[u8; 8] = b"$length$";
const RUN_HASH: &[u8; 32] = &[b'#'; 32];

/// The parts of the input are a run set, the filter of its one run, and the separator and bytes of each data block.
pub fn runs(input: &[u8]) -> bool {
    let parts = split(input, SEPARATOR);
    let [set, filter, blocks @ ..] = &parts[..] else { return false };
    if let Ok(index) = BlockIndex::decode(filter.to_vec().into()) {
        _ = (index.find(set, index.blocks()), index.handles().count());
    }
    let (mut file, mut index) = (RUN.encode().to_vec(), IndexBuilder::new(64));
    for [separator, block] in blocks.as_chunks().0 {
        index.add_block(block, separator);
        file.extend(*block);
    }
    let mut footer = IndexBuilder::new(file.len() as u64);
    for block in [&index.finish()[..], filter] {
        footer.add_block(block, &[]);
        file.extend(block);
    }
    let footer = footer.finish();
    let hash = run_hash(&RUN.encode(), &footer);
    let trailer = Trailer { footer_at: file.len() as u64, footer_bytes: footer.len() as u64, hash };
    file.extend(footer.into_iter().chain(trailer.encode()));
    let set = replace(&replace(set, RUN_LENGTH, &file.len().to_be_bytes()), RUN_HASH, &hash.0);
    let Ok(set) = RunSet::decode(&set) else { return false };
    let disk = disk_with([(&RUN.id.file_name()[..], &file[..])]);
    let read_and_merge = || {
        let store = LsmStore::open(lsm_options(&disk), &set, &[dir()])?;
        let view = store.view();
        _ = (view.get(b"b"), view.get(b"z"), store.verify_readable(), store.read_piece(RUN.id, 1, 1));
        let mut cursor = view.cursor(b"", None)?;
        while cursor.next_row()?.is_some() {}
        for index in (1..5).filter_map(|step| set.index().0.checked_add(step)) {
            store.apply(LogIndex(index), &[("b".into(), Some("value".into()))])?;
            store.flush(&[dir()])?;
        }
        let plan = store.plan_compaction(&CompactionPolicy::default());
        plan.map(|plan| store.compact(&plan.work, &[dir()])).transpose()
    };
    read_and_merge().is_ok()
}

pub fn runs_samples() -> Vec<Vec<u8>> {
    let (Header { id, after, index }, file_bytes) = (RUN, u64::from_be_bytes(*RUN_LENGTH));
    let run =
        RunRef { id, after, index, file_bytes, entries: 4, tombstones: 2, hash: RunHash(*RUN_HASH), data_blocks: 2 };
    let entry = (run, 0, ByteVec::from(b"a".to_vec()), ByteVec::from(b"d".to_vec()), false);
    let set = [vec![2], minicbor::to_vec((9, None::<u8>, [entry], [0u8; 0], [0u8; 0])).unwrap()].concat();
    let block = |live: &[u8], deleted: &[u8]| {
        let mut block = BlockBuilder::default();
        block.add(live, Some(b"value"));
        block.add(deleted, None);
        block.finish()
    };
    vec![[&set[..], &[0xff; 64], b"", &block(b"a", b"b"), b"c", &block(b"c", b"d")].join(SEPARATOR)]
}

fn row<R: Row<Key: PartialEq + Debug> + PartialEq + Debug>(key: &[u8], value: &[u8]) -> bool {
    if key.first() != Some(&(R::TABLE as u8)) {
        return false;
    }
    let parsed = R::parse_key(key).map(|parsed| assert_eq!(R::parse_key(&R::key(&parsed)).unwrap(), parsed));
    let row = R::decode(key, value).map(|row| assert_eq!(R::decode(key, &row.encode()).unwrap(), row));
    parsed.is_ok() && row.is_ok()
}

macro_rules! any_row {
    ($key:ident, $value:ident; $($module:ident: $($row:ident)*,)*) => {
        [$($(row::<cairn_state_machine::rows::$module::$row>($key, $value)),*),*].contains(&true)
    };
}

/// The parts of the input are the key and the value of a row.
pub fn rows(input: &[u8]) -> bool {
    let [key, value] = super::parts(input);
    any_row!(key, value;
        access_key: AccessKeyRow, backup: BackupRow BackupFileRow, bucket: BucketRow BucketNameRow BucketLedgerRow Usage,
        change: ChangeRow, cluster: ClusterRow, commit_token: CommitTokenRow, config: BucketConfigRow,
        consumer: ConsumerRow FailureRow, extent: ExtentRow CompressionLedgerRow, garbage: GarbageRow,
        pack: PackRow CopyQueueRow CopyLedgerRow, foreign_id: ForeignIdRow,
        history: HistoryRow PastRow SnapshotRow SnapshotNameRow DeletedBucketRow,
        identity: EntityRow EntityNameRow LinkRow, inline: InlineExtentRow InlineLedgerRow, job: JobRow,
        limit: LimitRow HistoryUsageRow, login: RevokedLoginRow,
        manifest: ManifestRow ManifestPageRow ManifestPartsRow RetirementRow,
        takeover: PruneRow TakeoverRow,
        migration: MigrationRow MigrationKeyRow MigrationReportRow RemovedImportRow,
        object: ObjectRow OlderVersionRow,
        owner: OwnerRow, profile: ProfileRow ProfileLedgerRow,
        clock: ClockRow, background: PausedJobsRow JobCursorRow, alert: AlertSettingsRow, standby: PeerRow,
        website: WebsiteHostRow, trail: TrailRow TrailIndexRow TrailLedgerRow TrailStartRow SecurityEventsRow,
        quarantine: EndedSessionRow EndedSessionSlotRow QuarantineRow, recovery: RecoveryRow,
        repair: RepairSettingsRow, session: SessionRow SlotRow LeaseRow, spent: SpentWriteRow,
        stripe: StripeRow StripeLiveRow, target: TargetRow,
        topology: NodeRow DriveRow NodeDriveRow DriveLedgerRow VoterRow,
        upload: UploadRow PartRow UploadLedgerRow BucketUploadsRow UploadRetirementRow,
    )
}

/// The encoded fields of each line of one of the state machine's golden files.
fn golden(name: &str) -> Vec<Vec<Vec<u8>>> {
    let fields = |line: &str| line.split(' ').skip(1).map(|field| hex::decode(field).unwrap()).collect();
    read(&format!("metadata/state-machine/golden/{name}.txt")).lines().map(fields).collect()
}

pub fn rows_samples() -> Vec<Vec<u8>> {
    golden("rows").iter().map(|fields| fields.join(SEPARATOR)).collect()
}

/// The rows before each batch of the fixture's log, and after the last.
pub static STATES: LazyLock<Vec<MapRows>> = LazyLock::new(|| {
    let mut states = vec![MapRows::default()];
    for (index, batch) in &FIXTURE.batches {
        let mut rows = states.last().unwrap().clone();
        rows.apply(apply(&rows, *index, batch).unwrap().effects);
        states.push(rows);
    }
    states
});

/// The first byte of the input selects a batch of the fixture's log, and the rest replaces it.
pub fn operations(input: &[u8]) -> bool {
    let Some((&step, Ok(batch))) = input.split_first().map(|(step, batch)| (step, Batch::decode(batch))) else {
        return false;
    };
    assert_eq!(Batch::decode(&batch.encode()).unwrap(), batch);
    let operations = batch.proposals.iter().flat_map(|proposal| &proposal.operations);
    operations.for_each(|operation| _ = (format!("{:?}", operation.describe()), operation.min_version()));
    let Some([(index, original), following @ ..]) = FIXTURE.batches.get(step.into()..) else { return false };
    // Take only the proposals from the input, because the leader supplies a batch's version and times.
    let batch = Batch { proposals: batch.proposals, ..original.clone() };
    let applied = apply(&STATES[usize::from(step)], *index, &batch).unwrap();
    if applied.outcomes.iter().flatten().any(|outcome| !matches!(outcome, Outcome::Rejected(_))) {
        let mut rows = STATES[usize::from(step)].clone();
        rows.apply(applied.effects);
        for (index, batch) in following.iter().take(4) {
            rows.apply(apply(&rows, *index, batch).unwrap().effects);
        }
        let violations = cairn_invariants::check(&rows).unwrap();
        assert!(violations.is_empty(), "{}", violations[0]);
        let entries: Vec<_> = [(*index, batch)].into_iter().chain(following.iter().take(4).cloned()).collect();
        cairn_invariants::assert_safe_near_limits(&STATES[usize::from(step)], &entries).unwrap();
    }
    true
}

/// The fixture's batches, and one batch for each operation in the golden file. Such an operation is given the fixture's bucket
/// and session ids, and takes the place of the fixture's last client request.
pub fn operations_samples() -> Vec<Vec<u8>> {
    let mut batches: Vec<_> = (0..=u8::MAX).zip(FIXTURE.batches.iter().map(|(_, batch)| batch.clone())).collect();
    let (step, last) = batches.iter().rfind(|(_, batch)| batch.proposals[0].authors.is_some()).unwrap().clone();
    let session = last.proposals[0].request.unwrap().session;
    for fields in golden("operations") {
        let bytes = replace(&fields[0], b"\x48\0\0\0\0\0\x09\0\0", &minicbor::to_vec(FIXTURE.bucket).unwrap());
        let bytes = replace(&bytes, &[1, 2, 3, 4, 5, 6, 7, 8], &session.to_bytes());
        let mut batch = last.clone();
        batch.proposals[0].operations = minicbor::decode::<Operation>(&bytes).into_iter().collect();
        batches.push((step, batch));
    }
    batches.iter().map(|(step, batch)| [&[*step], &batch.encode()[..]].concat()).filter(|it| it.len() < 4096).collect()
}

/// The parts of the input are the name and the contents of each file of a backup, which is then restored.
pub fn backup(input: &[u8]) -> bool {
    let header = [&b"cairnbak\x01"[..], &ClusterId(1).to_bytes(), &[0; 32]].concat();
    let sealed = |[name, contents]: &[&[u8]; 2]| {
        let sum = checksum("backup file checksum", &[blake3::hash(name).as_bytes(), &header, contents]);
        let name = String::from_utf8(name.to_vec()).ok().filter(|name| name.len() > 2 && !name.contains('/'))?;
        Some((name, [&header, *contents, &sum].concat()))
    };
    let files: std::collections::BTreeMap<_, _> =
        split(input, SEPARATOR).as_chunks().0.iter().filter_map(sealed).collect();
    let (disk, restored) = (disk_with(files.iter().map(|(name, bytes)| (&name[..], &bytes[..]))), disk_with([]));
    let context =
        StoreContext::new(disk.shared(), WriterMode::Task, ManualClock::at(WallTime(1)), SeededEntropy::new(0));
    let config = config(1 << 40, StartMode::Restart);
    let run = async {
        let repository = Repository::new(Arc::new(DirectoryStore::new(context, dir())), ClusterId(1), None);
        let catalog = repository.catalog().await?;
        _ = (catalog.ranges(), catalog.highest_index());
        let source = repository.restore_point(catalog, RestoreTarget::Latest).await?;
        let restored = restore(&source, RestoreTarget::Latest, config, lsm_options(&restored), &|_| ()).await?;
        let (log, _) = open_log(&disk_with([]), 0).await?;
        anyhow::Ok(restored.begin_generation(&log, "fuzz".into(), false, WallTime(1)).await?)
    };
    simulate(run).is_ok()
}

/// Two backups: the fixture's first log entries without a checkpoint, and the fixture's early checkpoint.
pub fn backup_samples() -> Vec<Vec<u8>> {
    let base = |base: &cairn_metadata::export::Base| {
        let name = format!("base-{:015}-{:015}-{:013}", 0, base.next.0, base.time.0);
        [name.into_bytes(), minicbor::to_vec((base,)).unwrap()].join(SEPARATOR)
    };
    let log = |first: usize, last: usize| {
        let frames: Vec<_> = FIXTURE.entries[first..=last].iter().cloned().map(ByteVec::from).collect();
        let name = format!("log-{:015}-{first:015}-{last:015}-{:013}", 0, FIXTURE.batches.last().unwrap().1.time.0);
        [name.into_bytes(), minicbor::to_vec((frames,)).unwrap()].join(SEPARATOR)
    };
    let empty = cairn_metadata::export::Base {
        checkpoint: None,
        runs: vec![],
        next: LogIndex(0),
        time: WallTime(0),
        version_min: None,
    };
    let ((checkpoint, run), next) = (&FIXTURE.checkpoint, FIXTURE.checkpoint.0.next.0 as usize);
    let piece = format!("run-{}-0-0", hex::encode(&checkpoint.runs[0].hash.0[..16])).into_bytes();
    vec![
        [base(&empty), log(0, 5)].join(SEPARATOR),
        [base(checkpoint), piece, run.to_vec(), log(next, next + 1)].join(SEPARATOR),
    ]
}
