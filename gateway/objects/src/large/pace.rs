//! Decides how long an upload's extents are, and when a slow sender must give up its memory. Pure.
//!
//! Concurrent uploads do not get shorter extents; they wait for memory instead. If a sender is slow while others wait, the bytes
//! received so far are written as a short extent. That sender's next extents start small and double.

use std::time::Duration;

use cairn_core::units::MIB;

use crate::budget::Contention;

/// The minimum length of an extent, unless the body is shorter or its sender is slow.
pub const FULL_EXTENT_BYTES: u64 = 8 * MIB;

/// The smallest extent length that an upload reserves memory for. Planned lengths are multiples of it, except for the last.
pub const EXTENT_BYTES_MIN: u64 = MIB;

/// Bytes per second that a sender must reach to keep its memory while others wait.
const RATE_MIN: u64 = MIB;

/// Replaces `RATE_MIN` once another request has waited for a quarter of the timeout.
const URGENT_RATE_MIN: u64 = 4 * MIB;

/// The length of the next extent of a body with `left` bytes. It is `preferred` unless that would leave a short tail, and
/// never more than `max`.
pub fn extent_length(preferred: u64, max: u64, left: u64) -> u64 {
    let is_divisible = left >= 2 * FULL_EXTENT_BYTES;
    if left <= max && (left <= preferred || !is_divisible) {
        left
    } else if is_divisible {
        preferred.min((left - FULL_EXTENT_BYTES) / EXTENT_BYTES_MIN * EXTENT_BYTES_MIN).min(max)
    } else {
        preferred.min(max)
    }
}

/// Whether a sender that has sent `received` bytes, `elapsed` after its grace period, must give up its memory.
pub fn is_too_slow(contention: Contention, received: u64, elapsed: Duration) -> bool {
    let rate = match contention {
        Contention::None => return false,
        Contention::Waiting => RATE_MIN,
        Contention::Urgent => URGENT_RATE_MIN,
    };
    elapsed > Duration::from_micros(received * 1_000_000 / rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_extent_is_short_unless_the_body_is() {
        for preferred in [8, 11, 16] {
            for size in (MIB..60 * MIB).step_by(MIB as usize / 2 - 1).chain([5 * MIB, 8 * MIB, 16 * MIB + 1]) {
                let mut left = size;
                while left > 0 {
                    let length = extent_length(preferred * MIB, 16 * MIB, left);
                    assert!((FULL_EXTENT_BYTES.min(size)..=16 * MIB).contains(&length), "{length} of {size}");
                    left -= length;
                }
            }
        }
    }

    #[test]
    fn body_of_two_full_extents_is_divided_only_if_memory_is_short() {
        assert_eq!([8, 16].map(|preferred| extent_length(preferred * MIB, 16 * MIB, 16 * MIB)), [8 * MIB, 16 * MIB]);
    }

    #[test]
    fn required_rate_rises_with_contention() {
        let is_slow = |bytes_per_second| {
            [Contention::None, Contention::Waiting, Contention::Urgent]
                .map(|contention| is_too_slow(contention, bytes_per_second, Duration::from_secs(1)))
        };
        assert_eq!([0, 2 * MIB, 4 * MIB].map(is_slow), [[false, true, true], [false, false, true], [false; 3]]);
    }
}
