//! Writes the audit trail (invariant 39). A record is added in the entry that makes its change, and never causes a rejection:
//! if its share is full, its oldest records are dropped.
//!
//! Each new record also removes a few expired ones, so the trail needs no background job.

use cairn_core::VersionId;

use crate::apply::clock;
use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction};
use crate::batch::{Author, RELEASE_0_4_VERSION};
use crate::row::{Row as _, Table};
use crate::rows::cluster::ClusterRow;
use crate::rows::trail::{
    FIRST_POSITION, NOTE_TEXT_BYTES_MAX, Note, SECURITY_EVENT_TEXT_BYTES_MAX, SECURITY_EVENTS_MAX, SecurityEventsRow,
    Topic, TrailIndexRow, TrailLedgerRow, TrailRow, TrailShare, TrailStartRow, shorten,
};
use crate::source::RowError;

const DAY_MS: u64 = 24 * 3_600_000;

/// How many expired records each new record removes. More than one, so that the trail shrinks after a busy period.
const EXPIRED_PER_RECORD: usize = 4;

/// The budget that must remain for dropping one more record and finishing the operation.
const RESERVED_ROWS: usize = 16;
const RESERVED_BYTES: usize = 8 * NOTE_TEXT_BYTES_MAX;

/// Records the current operation, which has succeeded, if its author has a note. A note that covers several operations is
/// recorded with the first of them that succeeds.
pub(crate) fn record(rows: &mut Transaction<'_>, context: &mut Context<'_>) -> Result<(), RowError> {
    let Some(author) = context.proposal.author_at(context.position) else { return Ok(()) };
    let Some(note) = &author.note else { return Ok(()) };
    // The leader accepts only bounded authors. The check here keeps a forged entry from exceeding the budget.
    if context.machine_version < RELEASE_0_4_VERSION || context.recorded == Some(author.first) || !author.is_bounded() {
        return Ok(());
    }
    context.recorded = Some(author.first);
    rows.begin();
    match add(rows, context, author, note) {
        Ok(()) => rows.commit(),
        Err(Stop::Rows(error)) => {
            rows.defer_if_busy(error)?;
            rows.roll_back();
        }
        Err(Stop::Rejected(rejection)) => unreachable!("a bounded record is within the operation limits: {rejection}"),
    }
    Ok(())
}

fn add(rows: &mut Transaction<'_>, context: &Context<'_>, author: &Author, note: &Note) -> Result<(), Stop> {
    let mut note = note.clone();
    if rows.require::<ClusterRow>(&())?.full.is_some() {
        note.topic = Topic::WhileFull;
    }
    let (share, is_security_event) = (note.share(), note.is_security_event);
    let record = TrailRow {
        time: context.time.into(),
        note,
        access_key: author.key.clone(),
        principal: author.principal.clone(),
        source: author.source,
        dropped: None,
    };
    if is_security_event {
        add_security_event(rows, record.clone())?;
    }
    remove_expired(rows, context)?;
    insert(rows, context.version(), record)?;
    enforce_share(rows, context, author, share)
}

fn insert(rows: &mut Transaction<'_>, position: VersionId, record: TrailRow) -> Result<(), Stop> {
    let share = record.note.share();
    let empty = TrailLedgerRow { bytes: 0, start: position, gap_reported: None };
    let ledger = rows.get::<TrailLedgerRow>(&share)?.map_or(empty, |ledger| *ledger);
    rows.put(&share, TrailLedgerRow { bytes: ledger.bytes.saturating_add(record.bytes()), ..ledger })?;
    rows.put(&(share, position), TrailIndexRow)?;
    rows.put(&position, record)
}

/// Removes the oldest record of its share.
fn remove(rows: &mut Transaction<'_>, position: VersionId, record: &TrailRow) -> Result<(), Stop> {
    let share = record.note.share();
    let ledger = *rows.require::<TrailLedgerRow>(&share)?;
    match ledger.bytes.saturating_sub(record.bytes()) {
        0 => rows.remove::<TrailLedgerRow>(&share)?,
        bytes => rows.put(&share, TrailLedgerRow { bytes, start: position, ..ledger })?,
    }
    rows.remove::<TrailIndexRow>(&(share, position))?;
    rows.remove::<TrailRow>(&position)
}

fn remove_expired(rows: &mut Transaction<'_>, context: &Context<'_>) -> Result<(), Stop> {
    let clock = clock::read(rows)?;
    let before = rows.get::<TrailStartRow>(&())?.map_or(FIRST_POSITION, |row| row.start);
    let mut start = before;
    for _ in 0..EXPIRED_PER_RECORD {
        let oldest = rows.first_from::<TrailRow>(&[Table::Trail as u8], &TrailRow::lookup_key(&start), 1)?;
        let Some((key, record)) = oldest.first() else { break };
        start = TrailRow::parse_key(key)?;
        // Use the confirmed and corrected times, so that a wrong clock cannot expire a record early.
        let written = clock.period_start(record.time, start.index);
        let period = u64::from(record.note.keep_days).saturating_mul(DAY_MS);
        if context.lock_time.0 <= written.0.saturating_add(period) {
            break;
        }
        remove(rows, start, record)?;
    }
    if start == before { Ok(()) } else { rows.put(&(), TrailStartRow { start }) }
}

/// Drops the oldest records of a share until the rest fits, and marks the gap. The mark takes the place of the last
/// dropped record. It is then the share's oldest row, so the next call drops it first and carries its count over.
fn enforce_share(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    author: &Author,
    share: TrailShare,
) -> Result<(), Stop> {
    let mut gap: Option<(VersionId, TrailRow)> = None;
    loop {
        let ledger = *rows.require::<TrailLedgerRow>(&share)?;
        let needed = ledger.bytes.saturating_add(gap.as_ref().map_or(0, |(_, mark)| mark.bytes()));
        if needed <= share.bytes_max() || !rows.has_budget(RESERVED_ROWS, RESERVED_BYTES) {
            break;
        }
        let from = TrailIndexRow::lookup_key(&(share, ledger.start));
        let oldest = rows.first_from::<TrailIndexRow>(&TrailIndexRow::prefix(share), &from, 1)?;
        let Some((key, _)) = oldest.first() else { break };
        let (_, position) = TrailIndexRow::parse_key(key)?;
        if position == context.version() {
            break;
        }
        let record = rows.require::<TrailRow>(&position)?;
        remove(rows, position, &record)?;
        let earlier = gap.and_then(|(_, mark)| mark.dropped).unwrap_or(0);
        gap = Some((position, gap_mark(&record, earlier.saturating_add(record.dropped.unwrap_or(1)))));
    }
    let Some((position, mark)) = gap else { return Ok(()) };
    insert(rows, position, mark.clone())?;
    // A full share loses a record with every change, so report the gap at most once a day.
    let ledger = *rows.require::<TrailLedgerRow>(&share)?;
    if ledger.gap_reported.is_none_or(|reported| reported.0.abs_diff(context.time.0) >= DAY_MS) {
        rows.put(&share, TrailLedgerRow { gap_reported: Some(context.time), ..ledger })?;
        // The alert names the author of the change that has caused the gap.
        let (access_key, principal, source) = (author.key.clone(), author.principal.clone(), author.source);
        add_security_event(rows, TrailRow { time: context.time.into(), access_key, principal, source, ..mark })?;
    }
    Ok(())
}

fn gap_mark(last: &TrailRow, dropped: u64) -> TrailRow {
    let Note { account, keep_days, topic, .. } = last.note;
    let note = Note {
        account,
        operation: String::new(),
        text: String::new(),
        keep_days,
        is_security_event: true,
        bucket: None,
        topic,
    };
    TrailRow { time: last.time, note, access_key: None, principal: None, source: None, dropped: Some(dropped) }
}

fn add_security_event(rows: &mut Transaction<'_>, mut record: TrailRow) -> Result<(), Stop> {
    shorten(&mut record.note.text, SECURITY_EVENT_TEXT_BYTES_MAX);
    let mut events = rows.get::<SecurityEventsRow>(&())?.map(|row| (*row).clone()).unwrap_or_default();
    events.count = events.count.saturating_add(1);
    events.latest.push(record);
    if events.latest.len() > SECURITY_EVENTS_MAX {
        events.latest.remove(0);
    }
    rows.put(&(), events)
}
