//! Traffic classes. Classes never share a connection, so a chunk transfer cannot delay a heartbeat.

use std::fmt;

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

    /// The most connections of this class that a process opens to one peer. Each carries one call at a time. Raft needs one for
    /// replication and a few for other calls. 32 concurrent chunks saturate the link between two machines.
    pub const fn calls_max(self) -> usize {
        match self {
            Self::Raft => 8,
            Self::Control => 16,
            Self::Bulk => 32,
        }
    }

    /// The most connections that a process accepts from one peer. This is twice [`Self::calls_max`], because after a
    /// network failure the dead connections are still counted when their replacements arrive.
    pub const fn accepted_max(self) -> usize {
        2 * self.calls_max()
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
