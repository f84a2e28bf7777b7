//! Messages of a running server on standard output and standard error.
//!
//! Write errors are ignored: a server keeps running, and shuts down cleanly, after its terminal or pipe has closed.

use core::fmt::Display;
use std::io::Write;

pub fn print(text: impl Display) {
    writeln!(std::io::stdout(), "{text}").unwrap_or_default();
}

/// Prints a line to standard error, prefixed with the program's name.
pub fn notice(text: impl Display) {
    writeln!(std::io::stderr(), "cairn: {text}").unwrap_or_default();
}
