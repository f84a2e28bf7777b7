//! Calls that differ between operating systems. Each has an implementation for Linux and a portable fallback, which macOS uses. A
//! fallback may be slower or return less information, but it never reports success for something that it did not do (`docs/reference/platforms.md`).

#![cfg_attr(not(target_os = "linux"), allow(unused_variables, reason = "some fallbacks do nothing"))]

use std::sync::LazyLock;

pub mod device;
pub mod file_identity;
pub mod memory;
pub mod network;
pub mod page_cache;
pub mod process;
pub mod space;
pub mod sync;

/// Whether the fallbacks are in use. On Linux, tests select them with `CAIRN_PORTABLE=1`.
pub fn is_portable() -> bool {
    static IS_FORCED: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os("CAIRN_PORTABLE").is_some_and(|value| value == "1"));
    !cfg!(target_os = "linux") || *IS_FORCED
}

/// The warning that a server logs at startup if it uses the fallbacks.
pub fn startup_warning() -> Option<String> {
    let subject = if cfg!(target_os = "macos") { "Cairn on macOS" } else { "portable mode (CAIRN_PORTABLE)" };
    is_portable().then(|| {
        format!(
            "{subject} is for development only: disk space is not reserved, deleted data is freed late, and all drives \
             count as one disk; see docs/reference/platforms.md"
        )
    })
}
