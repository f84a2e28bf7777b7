//! Why a drive cannot be used: a kind, on which decisions depend, and a message, which is only shown to operators.

use core::error::Error;
use std::sync::Arc;

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};
use serde::{Deserialize, Serialize};

/// The numbers are part of the node-to-node protocol, and the variant names are part of the admin API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultKind {
    /// The drive's filesystem or quota ran out of space. The stored data is intact.
    Full = 1,
    /// An operation has been pending for a long time. The fault clears if the operation completes.
    Hung = 2,
    /// The drive's path no longer leads to its files. Open files can be read, but will be missing at the next start.
    Detached = 3,
    /// The drive's condition is unknown, because its node does not respond or does not report the drive.
    Unreachable = 4,
    /// The drive's directory was absent or empty at startup.
    Missing = 5,
    /// One of the drive's files failed verification.
    Damaged = 6,
    /// The drive's directory is a copy that replaced the original while the drive was in use.
    OutdatedCopy = 7,
    /// An I/O error or any other failure, including a kind that a later release has added.
    #[serde(other)]
    Failed = 0,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Fault {
    pub kind: FaultKind,
    pub message: Arc<str>,
}

impl Fault {
    pub fn new(kind: FaultKind, message: impl Into<Arc<str>>) -> Self {
        Self { kind, message: message.into() }
    }

    /// The message is that of the error, followed by those of its causes.
    pub fn with_causes(kind: FaultKind, error: &dyn Error) -> Self {
        let causes = std::iter::successors(error.source(), |&cause| cause.source());
        Self::new(kind, causes.fold(error.to_string(), |line, cause| format!("{line}: {cause}")))
    }

    pub fn is_full(&self) -> bool {
        self.kind == FaultKind::Full
    }
}

impl<C> Encode<C> for Fault {
    fn encode<W: encode::Write>(&self, encoder: &mut Encoder<W>, _: &mut C) -> Result<(), encode::Error<W::Error>> {
        encoder.encode((self.kind as u8, &*self.message))?.ok()
    }
}

impl<'b, C> Decode<'b, C> for Fault {
    fn decode(decoder: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
        use FaultKind::{Damaged, Detached, Failed, Full, Hung, Missing, OutdatedCopy, Unreachable};
        let (number, message): (u8, &str) = decoder.decode()?;
        let known = [Full, Hung, Detached, Unreachable, Missing, Damaged, OutdatedCopy];
        Ok(Self::new(known.into_iter().find(|kind| *kind as u8 == number).unwrap_or(Failed), message))
    }
}
