//! Plans the recovery of a scanned segment: what to keep, report and truncate. No I/O.
//!
//! ```text
//!          durable end                 last intact record
//!               v                            v
//! | A | B | bad | C | bad, torn | D | torn | |  torn  | zeros |
//!   kept, bad is damage             kept       truncated
//! ```
//!
//! Only data after both the durable end and the last intact record is truncated, so that a bit flip in the middle does
//! not discard later acknowledged records. If any read failed, nothing is truncated, because the error may be
//! transient.

use super::scan::{Piece, Scan, State};
use super::{Damage, DamageKind};
use crate::format::{BLOCK_BYTES, Entry, EntryKind};
use crate::record::RecordInfo;

/// A result to report to the owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Finding {
    Found(RecordInfo),
    Gone,
    Damaged(Damage),
}

#[derive(Debug)]
pub(super) struct SegmentPlan {
    pub findings: Vec<Finding>,
    pub entries: Vec<Entry>,
    pub end: u64,
    /// The bytes after `end` that are truncated.
    pub truncated_bytes: u64,
    /// The segment was closed cleanly and is unchanged, so appends can continue at `end`.
    pub resumable: bool,
    /// A read failed, so the segment must not be truncated or sealed.
    pub unreadable: bool,
    pub next_sequence: u64,
}

/// Plans from two scans of the segment: `cached` covers all of it through the page cache, and `on_device` covers the part after
/// the durable end with direct I/O. In the `newest` segment, invalid data in that part counts as a torn write instead of damage.
pub(super) fn plan_segment(segment: u32, cached: &Scan, on_device: &Scan, newest: bool) -> SegmentPlan {
    let durable = durable_end(cached);
    let before = cached.pieces.iter().filter(|piece| piece.entry.offset < durable);
    let mut plan = SegmentPlan {
        findings: Vec::new(),
        entries: Vec::new(),
        end: durable,
        truncated_bytes: 0,
        resumable: false,
        unreadable: false,
        next_sequence: cached.next_sequence.max(on_device.next_sequence),
    };
    for piece in &on_device.pieces {
        if piece.state == State::Intact {
            plan.end = plan.end.max(piece.entry.end());
        }
    }
    for piece in before {
        plan.add_piece(segment, piece, DamageKind::Damaged);
    }
    let kind = if newest { DamageKind::Torn } else { DamageKind::Damaged };
    for piece in &on_device.pieces {
        plan.add_piece(segment, piece, kind);
    }
    if newest
        && !plan.unreadable
        && on_device.pieces.is_empty()
        && let Some(clean_end) = on_device.clean_end
    {
        plan.end = clean_end;
        plan.resumable = true;
    }
    let last = on_device.pieces.last().map_or(plan.end, |piece| piece.entry.end());
    plan.truncated_bytes = last.saturating_sub(plan.end);
    plan
}

/// The offset up to which the segment is known to have been synced: the highest that one of its group headers records. If that is
/// inside an intact record, returns the record's end.
pub(super) fn durable_end(cached: &Scan) -> u64 {
    let durable = cached.durable.max(BLOCK_BYTES);
    let intact = cached.pieces.iter().filter(|piece| piece.state == State::Intact && piece.entry.offset < durable);
    intact.map(|piece| piece.entry.end()).fold(durable, u64::max)
}

impl SegmentPlan {
    fn add_piece(&mut self, segment: u32, piece: &Piece, bad: DamageKind) {
        let entry = piece.entry;
        let damage = |kind| {
            let length = entry.stored_bytes();
            Finding::Damaged(Damage { kind, name: entry.name, segment, offset: entry.offset, length })
        };
        let kept = entry.end() <= self.end;
        match piece.state {
            State::Intact => {
                assert!(kept, "the segment ends after its last intact record");
                let info = entry.info(segment).expect("an intact record has a name");
                self.findings.push(Finding::Found(info));
                self.entries.push(entry);
            }
            State::Gone => {
                // A deleted record and a write that never reached the device both read as zeros. Where a write may be torn,
                // report them as torn: a false alarm is better than silently dropping an acknowledged record.
                self.findings.push(if bad == DamageKind::Torn { damage(bad) } else { Finding::Gone });
                if kept {
                    self.entries.push(Entry { kind: EntryKind::Gone, ..entry });
                }
            }
            State::DeleteNotDurable => {
                self.findings.push(Finding::Gone);
                if kept {
                    self.entries.push(Entry { kind: EntryKind::Gone, ..entry });
                }
            }
            State::Corrupt => {
                self.findings.push(damage(bad));
                if kept && bad == DamageKind::Damaged {
                    self.entries.push(Entry { kind: EntryKind::Damaged, ..entry });
                }
            }
            State::Unreadable => {
                self.unreadable = true;
                self.findings.push(damage(DamageKind::Unreadable));
                self.entries.push(Entry { kind: EntryKind::Damaged, ..entry });
            }
        }
    }
}
