//! The saved scrub position, a small file that is replaced atomically. See `docs/formats/drive.md`.
//!
//! If the file is missing, corrupt or of another version, the pass simply starts again.

use std::io;

use cairn_core::WallTime;
use cairn_journal::RecordLocation;

use super::ScrubProgress;
use crate::drive_dir::DriveDir;

const MAGIC: [u8; 8] = *b"CAIRNSCR";
const VERSION: u8 = 1;
const CONTEXT: &str = "cairn 2026 drive scrub position v1";
const CHECKSUM_AT: usize = 88;
const BYTES: usize = CHECKSUM_AT + 16;

/// The state that is saved in `scrub.position` is the same as the progress that the drive reports.
pub(crate) type Position = ScrubProgress;

impl Position {
    /// Returns the default position if there is no valid file.
    pub(crate) fn load(dir: &DriveDir) -> io::Result<Self> {
        match dir.read_scrub_position(BYTES as u64)? {
            Some(bytes) => Ok(Self::decode(&bytes).unwrap_or_else(|| {
                tracing::warn!(drive = %dir.identity().drive, "the saved scrub position is invalid; starting a new pass");
                Self::default()
            })),
            None => Ok(Self::default()),
        }
    }

    pub(crate) fn store(&self, dir: &DriveDir) -> io::Result<()> {
        dir.write_scrub_position(self.encode())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(BYTES);
        bytes.extend_from_slice(&MAGIC);
        let flags =
            u8::from(self.finished) | u8::from(self.after.is_some()) << 3 | u8::from(self.started.is_some()) << 2;
        bytes.extend_from_slice(&[VERSION, flags, 0, 0, 0, 0, 0]);
        bytes.extend_from_slice(&self.after.map_or([0; RecordLocation::BYTES], RecordLocation::to_bytes));
        bytes.resize(48, 0);
        for number in [self.pass, self.started.map_or(0, WallTime::as_millis), self.chunks, self.bytes, self.damaged] {
            bytes.extend_from_slice(&number.to_be_bytes());
        }
        assert_eq!(bytes.len(), CHECKSUM_AT, "the layout matches docs/formats/drive.md");
        bytes.extend_from_slice(&checksum(&bytes));
        bytes
    }

    /// Decodes `scrub.position`. Returns `None` if it is corrupt or has another version.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.len() != BYTES || bytes[..8] != MAGIC || bytes[8] != VERSION {
            return None;
        }
        let (covered, sum) = bytes.split_at(CHECKSUM_AT);
        let flags = bytes[9];
        if checksum(covered) != *sum || flags > 15 || bytes[10..15] != [0; 5] {
            return None;
        }
        let number = |at: usize| bytes[at..at + 8].try_into().ok().map(u64::from_be_bytes);
        if flags & 2 != 0 {
            // Release 0.2.0 scrubbed in name order and saved a name as its position, so its unfinished pass starts over.
            return Some(Self { pass: number(48)?, ..Self::default() });
        }
        Some(Self {
            pass: number(48)?,
            started: (flags & 4 != 0).then_some(WallTime(number(56)?)),
            finished: flags & 1 != 0,
            after: if flags & 8 != 0 { Some(RecordLocation::from_slice(&bytes[15..35])?) } else { None },
            chunks: number(64)?,
            bytes: number(72)?,
            damaged: number(80)?,
        })
    }
}

fn checksum(covered: &[u8]) -> [u8; 16] {
    let mut truncated = [0; 16];
    truncated.copy_from_slice(&blake3::derive_key(CONTEXT, covered)[..16]);
    truncated
}
