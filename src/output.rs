//! Command output. Results go to standard output, as text or JSON; progress, prompts and notices go to standard error.

pub mod cluster;
mod confirm;
mod progress;
mod table;

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use serde::Serialize;

pub use confirm::{confirm, read_reply};
pub use progress::Progress;
pub use table::{Table, or_dash};

/// Exit code 0 if `healthy`, otherwise 3: the command ran and found a problem.
pub fn exit_code(healthy: bool) -> ExitCode {
    if healthy { ExitCode::SUCCESS } else { ExitCode::from(3) }
}

/// Prints a line to standard output. Errors are ignored, so that a server outlives its terminal or pipe.
pub fn println(text: impl Display) {
    writeln!(io::stdout(), "{text}").unwrap_or_default();
}

/// Prints a line to standard error, ignoring errors.
pub fn notice(text: impl Display) {
    writeln!(io::stderr(), "cairn: {text}").unwrap_or_default();
}

/// Prints a command's result: `value` if `json` is set, otherwise `text`. A closed pipe, as with `| head`, is not an error.
pub fn print(json: bool, value: &impl Serialize, text: String) -> anyhow::Result<()> {
    let text = if json { serde_json::to_string_pretty(value)? + "\n" } else { text };
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => Ok(result?),
    }
}

/// Prints text that precedes the result, such as a plan. If the result is JSON, the text goes to standard error.
pub fn print_interim(json: bool, text: &str) {
    if json { writeln!(io::stderr(), "{}", text.trim_end()).unwrap_or_default() } else { println(text.trim_end()) }
}

/// Prints a page of a stream, with one line of text or JSON for each item.
pub fn print_lines<T: Serialize>(json: bool, items: &[T], render: impl Fn(&T) -> String) -> io::Result<()> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    for item in items {
        writeln!(out, "{}", if json { serde_json::to_string(item)? } else { render(item) })?;
    }
    out.flush()
}

/// Escapes control characters, so that text chosen by a client cannot break a line or control the terminal.
pub fn escape(text: &str) -> String {
    let changes_direction = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.chars()
        .map(|c| if c.is_control() || changes_direction(c) { c.escape_default().to_string() } else { c.to_string() })
        .collect()
}

#[derive(Debug, Default)]
pub struct Text(String);

impl Text {
    pub fn line(&mut self, line: impl AsRef<str>) {
        self.0.push_str(line.as_ref());
        self.0.push('\n');
    }

    /// Adds a value with a label in the left column. An empty label continues the previous field.
    pub fn field(&mut self, label: &str, value: impl AsRef<str>) {
        self.line(format!("{label:<9} {}", value.as_ref()));
    }

    pub fn list(&mut self, items: impl IntoIterator<Item = impl AsRef<str>>) {
        for item in items {
            self.line(format!("  - {}", item.as_ref()));
        }
    }

    /// Appends text that already ends with a newline.
    pub fn append(&mut self, lines: &str) {
        self.0.push_str(lines);
    }
}

impl From<Text> for String {
    fn from(text: Text) -> Self {
        text.0
    }
}
