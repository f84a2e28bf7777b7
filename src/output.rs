//! What is said on standard output. A server whose terminal or pipe is gone goes on serving, and ends as it should: what
//! is not heard is not missed. A command answers once, for people or for programs.

pub mod confirm;
pub mod degraded;
pub mod jobs;
pub mod progress;
pub mod status;

use core::fmt::Display;
use std::io::{self, Write};

use serde::Serialize;

/// A line of what was asked for.
pub fn line(text: impl Display) {
    writeln!(std::io::stdout(), "{text}").unwrap_or_default();
}

/// A line beside it.
pub fn aside(text: impl Display) {
    writeln!(std::io::stderr(), "cairn: {text}").unwrap_or_default();
}

/// What a command answers: a JSON document where `--json` was said, else text that ends its last line. Whoever has stopped reading, as
/// `head` does, has heard enough.
pub fn answer(json: bool, value: &impl Serialize, text: impl Display) -> io::Result<()> {
    let text = if json { serde_json::to_string_pretty(value)? + "\n" } else { text.to_string() };
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}
