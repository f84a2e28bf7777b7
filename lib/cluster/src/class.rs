//! Traffic classes. Classes never share a connection, so a chunk transfer cannot delay a heartbeat.

use std::fmt;

use cairn_core::bulk::SizeClass;

/// The most concurrent calls to one remote drive in each [`Channel`]: as many as the drive serves at once.
pub(crate) const CALLS_PER_DRIVE: usize = 16;

/// The most concurrent bulk calls to one peer in each size class, however many drives it has.
pub(crate) const BULK_CALLS_MAX: usize = 128;

/// A traffic class, with its own connections and connection limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Class {
    /// Votes, heartbeats and log entries, which are small and latency-sensitive.
    Raft = 1,
    /// Other small messages: gossip, chunk headers, deletes, listings and health reports.
    Control = 2,
    /// Chunks and snapshots.
    Bulk = 3,
}

impl Class {
    pub const ALL: [Self; 3] = [Self::Raft, Self::Control, Self::Bulk];

    pub const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Raft),
            2 => Some(Self::Control),
            3 => Some(Self::Bulk),
            _ => None,
        }
    }

    pub const fn index(self) -> usize {
        self as usize - 1
    }

    /// The most concurrent calls of this class to one peer, in each size class if it has those. A connection carries one call at a time.
    ///
    /// Raft needs one for replication and a few for other calls. The three limits for bulk calls fit in the 64 connections that
    /// release 0.3.0 accepts; [`Pool::set_drive_count`](crate::Pool::set_drive_count) raises them.
    pub const fn calls_max(self) -> usize {
        match self {
            Self::Raft => 8,
            Self::Control => 16,
            Self::Bulk => 21,
        }
    }

    /// The most connections that a process accepts from one peer. This is twice what the peer uses, because after a
    /// network failure the dead connections are still counted when their replacements arrive.
    pub const fn accepted_max(self) -> usize {
        match self {
            Self::Raft | Self::Control => 2 * self.calls_max(),
            Self::Bulk => 2 * SizeClass::ALL.len() * BULK_CALLS_MAX,
        }
    }
}

/// A traffic class, and for bulk traffic also a size class. Each channel has its own limit on calls at the sender, and its own memory at
/// the receiver, so no call waits for a call of another channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Channel {
    Raft,
    Control,
    SmallBulk,
    MediumBulk,
    LargeBulk,
}

impl Channel {
    pub(crate) const ALL: [Self; 5] = [Self::Raft, Self::Control, Self::SmallBulk, Self::MediumBulk, Self::LargeBulk];

    pub(crate) const fn of(class: Class, size: SizeClass) -> Self {
        match (class, size) {
            (Class::Raft, _) => Self::Raft,
            (Class::Control, _) => Self::Control,
            (Class::Bulk, SizeClass::Small) => Self::SmallBulk,
            (Class::Bulk, SizeClass::Medium) => Self::MediumBulk,
            (Class::Bulk, SizeClass::Large) => Self::LargeBulk,
        }
    }

    pub(crate) const fn class(self) -> Class {
        match self {
            Self::Raft => Class::Raft,
            Self::Control => Class::Control,
            Self::SmallBulk | Self::MediumBulk | Self::LargeBulk => Class::Bulk,
        }
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Raft => "raft",
            Self::Control => "control",
            Self::Bulk => "bulk",
        })
    }
}
