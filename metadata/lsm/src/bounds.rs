//! Size limits for rows, used by all code that decodes, buffers or allocates them.

/// An object key of 1,024 bytes can take 2,050 after escaping. The rest is for the other parts of a row key.
pub const KEY_BYTES_MAX: usize = 4 * 1024;

/// The most that one operation may write (invariant 13).
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;

/// The maximum number of rows changed by one log entry. It is generous, because an entry has many operations, each of which may
/// change 4,096 (invariant 13).
pub const EFFECTS_MAX: usize = 4 * 1024 * 1024;

/// Asserts that a row is within the limits. The state machine rejects oversized rows, so one that arrives here is a bug and not
/// bad input.
pub(crate) fn assert_row(key: &[u8], value: Option<&[u8]>) {
    assert!(!key.is_empty(), "a row's key has at least one byte");
    assert!(key.len() <= KEY_BYTES_MAX, "a row's key of {} bytes is longer than {KEY_BYTES_MAX}", key.len());
    let value_bytes = value.map_or(0, <[u8]>::len);
    assert!(value_bytes <= VALUE_BYTES_MAX, "a row's value of {value_bytes} bytes is longer than {VALUE_BYTES_MAX}");
}
