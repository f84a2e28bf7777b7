//! What a node knows about one damaged chunk, and the only function that changes that knowledge. Pure.
//!
//! `docs/design/repair.md#reports-of-damage` has the transitions as a table, which a test compares with this code.

use std::sync::Arc;

use cairn_core::LogIndex;

use crate::scan::blocks::BadBlocks;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    pub survey: Survey,
    /// `None` until a survey has located the bad blocks.
    pub blocks: Option<Arc<BadBlocks>>,
    /// The latest log index at which the chunk's stripe is known to have referred to it.
    pub referenced_at: Option<LogIndex>,
}

/// Whether the bad blocks of a chunk are known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Survey {
    /// The known bad blocks may be incomplete. A read that is already running does not help, because it may have passed the block
    /// in question.
    Requested,
    /// A read of the chunk has begun since the last request.
    Begun,
    Done,
    /// Like `Done`, but the chunk is due for a routine read, in case its disk has recovered.
    RecheckDue,
}

impl Survey {
    pub fn is_complete(self) -> bool {
        matches!(self, Self::Done | Self::RecheckDue)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportKind {
    /// The chunk was found damaged, for the first time or again. A scrub and a storage-only node know no index.
    New { referenced_at: Option<LogIndex> },
    /// The sender has reported the same damage before, and repeats it in case the receiver has lost it.
    Repeated,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A read of the device has confirmed the damage, on this node or on another.
    Reported(ReportKind),
    /// More blocks may have become bad, but no read has confirmed that.
    Suspected,
    RecheckDue,
    ReadBegun,
    ReadIntact,
    Surveyed(BadBlocks),
    /// The rows at this index do not refer to the chunk.
    Unreferenced(LogIndex),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transition {
    /// The chunk is not known to be damaged, or no longer matters.
    Forget,
    Keep(Damage),
    /// Like `Keep`, and the repair leader must get a new report.
    KeepAndReport(Damage),
}

/// `damage` is `None` if the chunk is not known to be damaged.
pub fn transition(damage: Option<Damage>, event: Event) -> Transition {
    let Some(mut damage) = damage else {
        let referenced_at = match event {
            Event::Reported(ReportKind::New { referenced_at }) => referenced_at,
            Event::Reported(ReportKind::Repeated) => None,
            _ => return Transition::Forget,
        };
        return Transition::KeepAndReport(Damage { survey: Survey::Requested, blocks: None, referenced_at });
    };
    match event {
        // The report may concern another block of the chunk. Pass it on before this node's survey, which can be slow: the leader
        // would rely on the old bad blocks meanwhile.
        Event::Reported(ReportKind::New { referenced_at }) => {
            damage.survey = Survey::Requested;
            damage.referenced_at = damage.referenced_at.max(referenced_at);
            Transition::KeepAndReport(damage)
        }
        Event::Suspected => {
            damage.survey = Survey::Requested;
            Transition::KeepAndReport(damage)
        }
        // A survey for each repetition would keep reading a dying disk.
        Event::Reported(ReportKind::Repeated) => Transition::Keep(damage),
        Event::RecheckDue => {
            if damage.survey == Survey::Done {
                damage.survey = Survey::RecheckDue;
            }
            Transition::Keep(damage)
        }
        Event::ReadBegun => {
            if damage.survey == Survey::Requested {
                damage.survey = Survey::Begun;
            }
            Transition::Keep(damage)
        }
        // The chunk was found damaged again after this read began, so the read proves nothing.
        Event::ReadIntact if damage.survey == Survey::Requested => Transition::Keep(damage),
        Event::ReadIntact => Transition::Forget,
        Event::Surveyed(blocks) => {
            // A request that has arrived during the survey needs another one.
            if damage.survey != Survey::Requested {
                damage.survey = Survey::Done;
            }
            if damage.blocks.as_deref() == Some(&blocks) {
                return Transition::Keep(damage);
            }
            damage.blocks = Some(Arc::new(blocks));
            Transition::KeepAndReport(damage)
        }
        // The report came from a node with newer rows, so the chunk may have been written after this index.
        Event::Unreferenced(index) if damage.referenced_at > Some(index) => Transition::Keep(damage),
        Event::Unreferenced(_) => Transition::Forget,
    }
}
