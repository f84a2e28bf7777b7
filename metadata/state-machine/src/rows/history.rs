//! Bucket history: its settings and state, the former rows of the version tables, snapshots and deleted buckets.
//!
//! ```text
//! log index  ------------|-------------|------------------------------|---->
//!                     snapshot      horizon                          now
//! readable               x             ================================
//! ```
//! A row of a version table is visible at index T if `since.index <= T < until.index`. A live row has no `until`.

use std::time::Duration;

use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId, WallTime};
use minicbor::{Decode, Encode};

use crate::key::Key;
use crate::row::{Row, Table, cbor_row, read_cbor, write_cbor, write_terminated};
use crate::rows::bucket::BucketRow;
use crate::rows::change::ChangeRow;
use crate::rows::clock::{ClockRow, StoredDate};
use crate::rows::config::BucketConfig;
use crate::rows::limit::HistoryPayers;
use crate::rows::migration::MigrationPeriod;
use crate::rows::object::{ObjectRow, complement, write_descending};
use crate::rows::standby::Tracking;

/// The longest window, guaranteed age or feed retention: 100 years.
pub const HISTORY_SECONDS_MAX: u64 = 100 * 365 * 86_400;

/// The most snapshots of one bucket. For administrators and scheduled snapshots, the limit is twice this.
pub const SNAPSHOTS_MAX: u64 = 1000;

/// The most snapshots that a schedule keeps.
pub const SCHEDULED_SNAPSHOTS_MAX: u32 = 500;

pub const SNAPSHOT_NAME_BYTES_MAX: usize = 40;

/// The names of scheduled snapshots, and only those, start with this.
pub const SCHEDULED_PREFIX: &str = "auto-";

/// The snapshot that undoes a rewind has this prefix, followed by its index.
pub const UNDO_PREFIX: &str = "before-rewind-";

/// The snapshot that undoes a rewind is kept for the bucket's window, but at least for this long: seven days.
pub const UNDO_SECONDS_MIN: u64 = 7 * 86_400;

/// Above this size, the change rows that history no longer needs are removed before their retention ends.
pub const FEED_BYTES_MAX: u64 = 1 << 30;

/// How long a change row waits for a consumer: seven days.
pub const UNCONSUMED_SECONDS: u64 = 7 * 86_400;

/// How long one `Listen` operation keeps a bucket recording changes, and how long change rows are kept meanwhile.
pub const LISTEN_SECONDS: u64 = 120;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct HistorySettings {
    /// How far back the bucket can be read, in seconds. With 0, only snapshots are kept.
    #[n(0)]
    pub window: u64,
    /// The part of the window that is kept even when space is short, in seconds.
    #[n(1)]
    pub guaranteed: u64,
    /// The limit on [`HistoryRow::bytes`]. Once it is reached, only removals and stronger locks are accepted.
    #[n(2)]
    pub limit: Option<u64>,
    #[n(3)]
    pub schedule: Option<SnapshotSchedule>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct SnapshotSchedule {
    /// The interval in seconds.
    #[n(0)]
    pub every: u64,
    /// How many of the newest scheduled snapshots are kept.
    #[n(1)]
    pub keep: u32,
    /// Whether its snapshots are protected. Only an administrator can set or change such a schedule.
    #[n(2)]
    pub protected: bool,
}

impl HistorySettings {
    /// Returns what is wrong with the settings.
    pub fn validate(&self) -> Result<(), &'static str> {
        if self.window > HISTORY_SECONDS_MAX {
            return Err("the history window must not exceed 100 years");
        }
        if self.guaranteed > self.window {
            return Err("the guaranteed age must not exceed the history window");
        }
        match self.schedule {
            Some(schedule) if !(1..=HISTORY_SECONDS_MAX).contains(&schedule.every) => {
                Err("the snapshot interval must be between one second and 100 years")
            }
            Some(schedule) if !(1..=SCHEDULED_SNAPSHOTS_MAX).contains(&schedule.keep) => {
                Err("a schedule must keep between 1 and 500 snapshots")
            }
            _ => Ok(()),
        }
    }
}

/// The history and change feed of a bucket. After both are switched off, the row stays until their rows are removed.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct HistoryRow {
    /// `None` if history is off.
    #[n(0)]
    pub settings: Option<HistorySettings>,
    /// How long change rows are kept, in seconds, if that is longer than history needs them.
    #[n(1)]
    pub feed: Option<u64>,
    /// The oldest index that is readable without a snapshot.
    #[n(2)]
    pub horizon: LogIndex,
    #[n(3)]
    pub horizon_time: StoredDate,
    /// Every change after this position was recorded.
    #[n(4)]
    pub recorded_since: VersionId,
    /// The last change that has expired: its past rows were released, unless a snapshot keeps them. Never above the horizon.
    #[n(5)]
    pub expired: VersionId,
    /// The last change row that was removed. Never above `expired`.
    #[n(6)]
    pub trimmed: VersionId,
    /// The sum of [`PastRow::bytes`].
    #[n(7)]
    pub past_bytes: u64,
    /// The sum of [`ChangeRow::bytes`].
    #[n(8)]
    pub change_bytes: u64,
    #[n(9)]
    pub snapshots: u64,
    /// The number of pins: hidden snapshots that keep an index readable for a running rewind or fork.
    #[n(10)]
    pub pins: u64,
    #[n(11)]
    pub sweep: Option<Sweep>,
    /// Whether the bucket has a [`DeletedBucketRow`].
    #[n(12)]
    pub deleted: bool,
    /// The lowest cursor of the bucket's consumers, if it has any.
    #[n(13)]
    pub consumed: Option<VersionId>,
    /// The time of the last `Listen` operation. `Expire` clears it after [`LISTEN_SECONDS`].
    #[n(14)]
    pub listened: Option<WallTime>,
    /// The migrations that no longer have a row, oldest first.
    #[n(15)]
    pub migrations: Option<Vec<MigrationPeriod>>,
    #[n(16)]
    pub tracking: Option<Tracking>,
}

/// A pass over the past rows that releases what a deleted snapshot kept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Sweep {
    /// The key of the next row; empty at the start.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub next: Vec<u8>,
    /// Whether another snapshot was deleted during this pass.
    #[n(1)]
    pub repeat: bool,
}

pub(crate) fn is_older(time: WallTime, seconds: u64, now: WallTime) -> bool {
    now.0.checked_sub(time.0).is_some_and(|age| Duration::from_millis(age) >= Duration::from_secs(seconds))
}

impl HistoryRow {
    /// A row with history and feed switched off.
    pub fn new(position: VersionId, time: WallTime) -> Self {
        Self {
            settings: None,
            feed: None,
            horizon: position.index,
            horizon_time: time.into(),
            recorded_since: position,
            expired: position,
            trimmed: position,
            past_bytes: 0,
            change_bytes: 0,
            snapshots: 0,
            pins: 0,
            sweep: None,
            deleted: false,
            consumed: None,
            listened: None,
            migrations: None,
            tracking: None,
        }
    }

    /// The settings that a user has chosen. `None` also if the bucket has history only because the site is paired.
    pub fn configured(&self) -> Option<HistorySettings> {
        self.settings.filter(|_| !self.is_implicit())
    }

    pub(crate) fn is_implicit(&self) -> bool {
        self.tracking.is_some_and(|tracking| tracking.is_implicit)
    }

    pub(crate) fn configure(&mut self, settings: Option<HistorySettings>) {
        self.settings = settings;
        if let Some(tracking) = &mut self.tracking {
            tracking.is_implicit = settings.is_none();
            self.settings.get_or_insert(HistorySettings { window: 0, guaranteed: 0, limit: None, schedule: None });
        }
    }

    /// Whether the history still keeps a state that a change from another site has replaced.
    pub fn keeps_received(&self) -> bool {
        self.tracking.is_some_and(|tracking| tracking.received > self.horizon)
    }

    /// Whether [`Self::tracking`] is set, and can be removed once the site is no longer paired.
    pub fn may_untrack(&self) -> bool {
        self.tracking.is_some_and(|it| it.round.is_none())
            && !self.keeps_received()
            && !self.has_snapshots()
            && !self.deleted
    }

    pub fn records_changes(&self) -> bool {
        self.settings.is_some() || self.feed.is_some() || self.consumed.is_some() || self.listened.is_some()
    }

    /// Whether the bucket has a snapshot, or a running rewind or fork has pinned one of its indexes.
    pub fn has_snapshots(&self) -> bool {
        self.snapshots > 0 || self.pins > 0
    }

    pub fn has_expired_listener(&self, now: WallTime) -> bool {
        self.listened.is_some_and(|time| is_older(time, LISTEN_SECONDS, now))
    }

    /// The oldest valid cursor: every change after this position has a row.
    pub fn feed_start(&self) -> VersionId {
        self.recorded_since.max(self.trimmed)
    }

    /// The oldest readable time.
    pub fn oldest_time(&self, clock: &ClockRow, now: WallTime) -> WallTime {
        let window = if self.keeps_received() { u64::MAX } else { self.settings.map_or(0, |settings| settings.window) };
        clock
            .corrected(self.horizon_time, self.horizon)
            .max(WallTime(now.0.saturating_sub(window.saturating_mul(1000))))
    }

    /// The space that history holds: its rows, and the size of each removed version.
    pub fn bytes(&self) -> u64 {
        self.past_bytes.saturating_add(self.change_bytes)
    }

    /// Whether history has reached its size limit. Always `false` while it keeps rows that another site's changes replaced: those
    /// rows cannot expire early, and must not make a promoted site refuse writes.
    pub fn is_at_limit(&self) -> bool {
        !self.keeps_received()
            && self.settings.and_then(|settings| settings.limit).is_some_and(|limit| self.bytes() >= limit)
    }

    /// History expires early from 90% of its limit on, so that writes are refused only if nothing can be released.
    pub(crate) fn is_near_limit(&self) -> bool {
        self.settings
            .and_then(|settings| settings.limit)
            .is_some_and(|limit| self.bytes() >= limit.saturating_sub(limit / 10))
    }

    /// Whether a change is old enough for the horizon to advance past it (invariant 23). `now` is the confirmed time.
    pub fn may_expire(
        &self,
        (position, change): (VersionId, &ChangeRow),
        clock: &ClockRow,
        now: WallTime,
        low_on_space: bool,
    ) -> bool {
        let Some(settings) = self.settings.filter(|_| position.index > self.horizon) else { return true };
        let age = if low_on_space || self.is_near_limit() { settings.guaranteed } else { settings.window };
        // If no minimum age applies, let the change expire even while dates are provisional, so that space is freed.
        (age == 0 && clock.provisional.is_some()) || is_older(clock.period_start(change.time, position.index), age, now)
    }

    /// Whether a change row may be removed. While the metadata drives are full, rows are not kept for consumers or listeners.
    pub fn may_trim(
        &self,
        (position, change): (VersionId, &ChangeRow),
        clock: &ClockRow,
        now: WallTime,
        is_full: bool,
    ) -> bool {
        let for_consumer = self.consumed.filter(|cursor| position > *cursor && !is_full).map(|_| UNCONSUMED_SECONDS);
        let for_listener = self.listened.filter(|_| !is_full).map(|_| LISTEN_SECONDS);
        let retention = self.feed.max(for_consumer).max(for_listener);
        position <= self.expired
            && (position <= self.recorded_since
                || retention
                    .is_none_or(|retention| is_older(clock.period_start(change.time, position.index), retention, now))
                || self.change_bytes > FEED_BYTES_MAX
                || self.is_near_limit())
    }

    /// Whether this row is no longer needed. If the bucket was deleted, its [`DeletedBucketRow`] may be removed too.
    pub fn is_obsolete(&self) -> bool {
        let is_unused = self.bytes() == 0 && !self.has_snapshots() && self.consumed.is_none();
        is_unused && (self.deleted || !self.records_changes())
    }
}

/// The common prefix of a bucket's rows in a table.
pub fn bucket_prefix(table: Table, bucket: BucketId) -> Vec<u8> {
    [&[table as u8][..], &bucket.to_bytes()].concat()
}

impl Row for HistoryRow {
    const TABLE: Table = Table::History;
    type Key = BucketId;

    fn weight(&self) -> usize {
        256 + self.tracking.map_or(0, |_| 128)
            + self.sweep.as_ref().map_or(0, |sweep| sweep.next.len())
            + 40 * self.migrations.as_ref().map_or(0, Vec::len)
    }

    cbor_row!();
}

/// Identifies one of the past rows of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct PastId {
    /// The version, if the row was in the table of older versions. `None` if it was the newest.
    #[n(0)]
    pub older: Option<VersionId>,
    /// The row's [`ObjectRow::revision`].
    #[n(1)]
    pub since: VersionId,
}

impl Key for PastId {
    fn write(&self, out: &mut Vec<u8>) {
        write_descending(self.older.unwrap_or(NEWEST), out);
        write_descending(self.since, out);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let (version, since) = Key::read(bytes)?;
        let older = Some(complement(version)).filter(|version| *version != NEWEST);
        Some(Self { older, since: complement(since) })
    }
}

/// Stands for the version in the key of a past row that was its key's newest, so that such rows sort first.
pub const NEWEST: VersionId = VersionId { index: LogIndex(u64::MAX), ordinal: u16::MAX };

/// A former row of a version table. It holds one reference to its content. The rows of a version sort newest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PastRow {
    /// The position of the operation that replaced or removed the row.
    pub until: VersionId,
    /// Whether that operation removed the version, as opposed to changing it or moving it to the other table.
    pub removed: bool,
    pub row: ObjectRow,
    pub payers: Option<HistoryPayers>,
}

/// The number of fields in an encoded [`PastRow`] whose `payers` is set. That field precedes `row`, which is always last.
const PAID_FIELDS: u64 = 5;

impl PastRow {
    /// The prefix of all past rows of a key.
    pub fn key_prefix(bucket: BucketId, key: &ObjectKey) -> Vec<u8> {
        let mut prefix = bucket_prefix(Table::Past, bucket);
        write_terminated(key.as_str().as_bytes(), &mut prefix);
        prefix
    }

    /// The log indexes at which a snapshot keeps this row. The last row of a removed version is the one charged for the data, so
    /// its range starts at the version's creation, and it outlives all earlier rows of that version.
    pub fn retained_for(&self) -> core::ops::Range<LogIndex> {
        if self.removed { self.row.version } else { self.row.revision() }.index..self.until.index
    }

    /// The bytes that the row counts against the history limit and quotas. The wrapped data key is left out, so that a master key
    /// rotation does not change the result.
    pub fn bytes(&self, key: &ObjectKey) -> u64 {
        let encryption = self.row.object().and_then(|(attributes, _)| attributes.encryption.as_ref());
        let row = self.row.weight().saturating_sub(encryption.map_or(0, |encryption| encryption.weight()));
        let data = if self.removed { self.row.usage().bytes } else { 0 };
        data.saturating_add((row + key.as_str().len()) as u64)
    }

    /// Splits an encoded value into `until`, whether the row has an Object Lock, and the encoded [`ObjectRow`]. Listings
    /// use it to avoid decoding each row twice.
    pub(crate) fn split(value: &[u8]) -> Result<(VersionId, bool, &[u8]), minicbor::decode::Error> {
        let unsupported = || minicbor::decode::Error::message("unsupported row version");
        let mut decoder = minicbor::Decoder::new(value.strip_prefix(&[Self::VERSION]).ok_or_else(unsupported)?);
        let fields = decoder.array()?;
        let (until, _removed, locked) = (decoder.decode()?, decoder.bool()?, decoder.bool()?);
        if fields == Some(PAID_FIELDS) {
            decoder.skip()?;
        }
        Ok((until, locked, &decoder.input()[decoder.position()..]))
    }
}

impl Row for PastRow {
    const TABLE: Table = Table::Past;
    type Key = (BucketId, ObjectKey, PastId);

    fn weight(&self) -> usize {
        16 + self.row.weight() + HistoryPayers::weight(self.payers)
    }

    fn write_value(&self, out: &mut Vec<u8>) {
        match self.payers {
            Some(payers) => write_cbor(&(self.until, self.removed, self.row.has_lock(), payers, &self.row), out),
            None => write_cbor(&(self.until, self.removed, self.row.has_lock(), &self.row), out),
        }
    }

    fn read_value(_version: u8, bytes: &[u8]) -> Result<Self, String> {
        if minicbor::Decoder::new(bytes).array().is_ok_and(|fields| fields == Some(PAID_FIELDS)) {
            let (until, removed, _locked, payers, row) = read_cbor::<(_, _, bool, _, _)>(bytes)?;
            return Ok(Self { until, removed, row, payers: Some(payers) });
        }
        let (until, removed, _locked, row) = read_cbor::<(_, _, bool, _)>(bytes)?;
        Ok(Self { until, removed, row, payers: None })
    }
}

/// Keeps one log index of a bucket readable. A rewind or fork pins an index with such a row, without a [`SnapshotNameRow`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct SnapshotRow {
    #[n(0)]
    pub created: StoredDate,
    /// Only an administrator can delete a protected snapshot.
    #[n(1)]
    pub protected: bool,
    #[n(2)]
    pub payers: Option<HistoryPayers>,
    /// The seconds after which the snapshot is deleted. From version 13 on, the snapshot that undoes a rewind has a lifetime.
    #[n(3)]
    pub lifetime: Option<u64>,
}

impl SnapshotRow {
    /// The bytes that a snapshot counts against quotas, for this row and the row of its name together.
    pub const BYTES: u64 = 192;

    /// Whether the lifetime has ended. `index` is the snapshot's, and `now` the confirmed time.
    pub fn has_expired(&self, index: LogIndex, clock: &ClockRow, now: WallTime) -> bool {
        self.lifetime.is_some_and(|lifetime| is_older(clock.period_start(self.created, index), lifetime, now))
    }

    /// When the lifetime ends, for display.
    pub fn expiry(&self) -> Option<WallTime> {
        Some(WallTime(self.created.displayed().0.saturating_add(self.lifetime?.saturating_mul(1000))))
    }
}

/// Returns what is wrong with a snapshot name. A valid name fits in a bucket alias, and cannot be read as a time or an index.
pub fn validate_snapshot_name(name: &str) -> Result<(), &'static str> {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_word =
        |word: &str| !word.is_empty() && word.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit());
    if name.len() > SNAPSHOT_NAME_BYTES_MAX || !name.split('-').all(is_word) {
        return Err(
            "a snapshot name has up to 40 characters: lower-case letters and digits, with single hyphens between them",
        );
    }
    let is_time = name.split_once('t').is_some_and(|(date, _)| date.len() == 8 && is_digits(date));
    if is_time || name.strip_prefix('i').is_some_and(is_digits) || matches!(name, "now" | "earliest") {
        return Err("a snapshot name must not look like a time or a log index");
    }
    Ok(())
}

/// The name of the hidden snapshot that pins an index for this bucket's job. It is not a valid name for a user's snapshot.
pub fn pin_name(bucket: BucketId) -> String {
    format!("job--{bucket}")
}

pub fn is_pin(name: &str) -> bool {
    name.starts_with("job--")
}

impl Row for SnapshotRow {
    const TABLE: Table = Table::Snapshot;
    type Key = (BucketId, LogIndex, String);

    cbor_row!();
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct SnapshotNameRow {
    #[n(0)]
    pub index: LogIndex,
}

impl Row for SnapshotNameRow {
    const TABLE: Table = Table::SnapshotName;
    type Key = (BucketId, String);

    cbor_row!();
}

/// A deleted bucket that still has history. Its name is free, but it counts against its owner's bucket limit.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct DeletedBucketRow {
    #[n(0)]
    pub row: BucketRow,
    #[n(1)]
    pub deleted: WallTime,
    /// The configurations that an undelete restores: profile, default encryption, ownership and public access block.
    #[n(2)]
    pub configs: Vec<BucketConfig>,
}

impl Row for DeletedBucketRow {
    const TABLE: Table = Table::DeletedBucket;
    type Key = BucketId;

    fn weight(&self) -> usize {
        4096 + self.row.weight()
    }

    cbor_row!();
}
