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
pub(super) enum Told {
    Found(RecordInfo),
    Gone,
    Damaged(Damage),
}

#[derive(Debug)]
pub(super) struct Verdict {
    pub told: Vec<Told>,
    /// The entries of the new footer.
    pub entries: Vec<Entry>,
    /// The new end of the segment's records.
    pub end: u64,
    /// The bytes after `end` that are truncated.
    pub cut_bytes: u64,
    /// The segment was closed cleanly and is unchanged, so appends can continue at `end`.
    pub resumable: bool,
    /// A read failed, so the segment must not be truncated or sealed.
    pub unreadable: bool,
    pub next_sequence: u64,
}

/// `cached` is a scan of the whole segment through the page cache; `on_device` is a direct scan after the durable end.
/// In the `newest` segment, invalid data at the end is a torn write.
pub(super) fn judge(segment: u32, shown: &Scan, kept: &Scan, newest: bool) -> Verdict {
    let durable = durable_end(shown);
    let before = shown.pieces.iter().filter(|piece| piece.entry.offset < durable);
    let mut verdict = Verdict {
        told: Vec::new(),
        entries: Vec::new(),
        end: durable,
        cut_bytes: 0,
        resumable: false,
        unreadable: false,
        next_sequence: shown.next_sequence.max(kept.next_sequence),
    };
    for piece in &kept.pieces {
        if piece.state == State::Sound {
            verdict.end = verdict.end.max(piece.entry.end());
        }
    }
    for piece in before {
        verdict.take(segment, piece, DamageKind::Damaged);
    }
    let kind = if newest { DamageKind::Torn } else { DamageKind::Damaged };
    for piece in &kept.pieces {
        verdict.take(segment, piece, kind);
    }
    if newest
        && !verdict.unreadable
        && kept.pieces.is_empty()
        && let Some(clean_end) = kept.clean_end
    {
        verdict.end = clean_end;
        verdict.resumable = true;
    }
    let last = kept.pieces.last().map_or(verdict.end, |piece| piece.entry.end());
    verdict.cut_bytes = last.saturating_sub(verdict.end);
    verdict
}

/// The highest durable end recorded in the segment's own groups.
pub(super) fn durable_end(shown: &Scan) -> u64 {
    shown.durable.max(BLOCK_BYTES)
}

impl Verdict {
    fn take(&mut self, segment: u32, piece: &Piece, bad: DamageKind) {
        let entry = piece.entry;
        let damage = |kind| {
            let length = entry.stored_bytes();
            Told::Damaged(Damage { kind, name: entry.name, segment, offset: entry.offset, length })
        };
        let kept = entry.end() <= self.end;
        match piece.state {
            State::Sound => {
                assert!(kept, "the segment ends after its last intact record");
                let info = entry.info(segment).expect("an intact record has a name");
                self.told.push(Told::Found(info));
                self.entries.push(entry);
            }
            State::Gone => {
                // A write that never reached the device also reads as zeros. A false report is better than silence
                // about a record that may have been acknowledged.
                self.told.push(if bad == DamageKind::Torn { damage(bad) } else { Told::Gone });
                if kept {
                    self.entries.push(Entry { kind: EntryKind::Gone, ..entry });
                }
            }
            State::Undone => {
                self.told.push(Told::Gone);
                if kept {
                    self.entries.push(Entry { kind: EntryKind::Gone, ..entry });
                }
            }
            State::Bad => {
                self.told.push(damage(bad));
                if kept && bad == DamageKind::Damaged {
                    self.entries.push(Entry { kind: EntryKind::Damaged, ..entry });
                }
            }
            State::Unreadable => {
                self.unreadable = true;
                self.told.push(damage(DamageKind::Unreadable));
                self.entries.push(Entry { kind: EntryKind::Damaged, ..entry });
            }
        }
    }
}
