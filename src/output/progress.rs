//! How far a command is that takes long: on a terminal one line with a bar, written over again and again; elsewhere, as in the log of a job, a
//! line now and then. Always on standard error, so that what a command prints stays what it was asked for.

use std::io::{IsTerminal, Stderr, Write};
use std::time::{Duration, Instant};

/// How wide a bar is.
const BAR_WIDTH: usize = 24;

/// Where nobody watches, a line is worth reading when this much time has passed.
const LINE_EVERY: Duration = Duration::from_secs(10);

/// The progress of one command. What stands on the terminal goes when this is dropped.
#[derive(Debug)]
pub struct Progress<W: Write = Stderr> {
    out: W,
    terminal: bool,
    said: Option<(String, Instant)>,
    /// The most that was left.
    most: u64,
}

impl Progress {
    /// On standard error.
    pub fn shown() -> Self {
        let out = std::io::stderr();
        Self { terminal: out.is_terminal(), out, said: None, most: 0 }
    }
}

impl<W: Write> Progress<W> {
    /// So much is left, in whatever it is counted; how much there was is what was left at first.
    pub fn left(&mut self, left: u64, text: &str) {
        self.most = self.most.max(left);
        let done = (self.most - left) as f64 / self.most.max(1) as f64;
        self.say(&format!("{} {text}", bar(done)));
    }

    /// Something of which nobody knows how long it takes.
    pub fn say(&mut self, text: &str) {
        let now = Instant::now();
        // Whoever does not hear it misses nothing.
        if self.terminal {
            write!(self.out, "\r\x1b[K{text}").and_then(|()| self.out.flush()).unwrap_or_default();
        } else if self.said.as_ref().is_none_or(|(said, at)| said != text && now - *at >= LINE_EVERY) {
            writeln!(self.out, "{text}").unwrap_or_default();
        } else {
            return;
        }
        self.said = Some((text.to_owned(), now));
    }
}

impl<W: Write> Drop for Progress<W> {
    fn drop(&mut self) {
        if self.terminal && self.said.is_some() {
            write!(self.out, "\r\x1b[K").and_then(|()| self.out.flush()).unwrap_or_default();
        }
    }
}

/// A bar and its percentage; it is full only when nothing is left.
fn bar(done: f64) -> String {
    let full = (done.clamp(0.0, 1.0) * BAR_WIDTH as f64) as usize;
    format!("[{}{}] {:3}%", "#".repeat(full), ".".repeat(BAR_WIDTH - full), (done * 100.0) as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(terminal: bool) -> String {
        let mut out = Vec::new();
        let mut progress = Progress { out: &mut out, terminal, said: None, most: 0 };
        progress.left(200, "chunks move");
        progress.left(50, "chunks move");
        progress.left(0, "chunks move");
        drop(progress);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_terminal_sees_one_line_that_goes_in_the_end() {
        let text = told(true);
        assert!(!text.contains('\n') && text.ends_with("\r\x1b[K"), "{text:?}");
        assert!(text.contains("[........................]   0% chunks move"), "{text:?}");
        assert!(text.contains("[##################......]  75%") && text.contains("] 100%"), "{text:?}");
    }

    #[test]
    fn a_log_is_not_filled_with_it() {
        assert_eq!(told(false), "[........................]   0% chunks move\n");
    }
}
