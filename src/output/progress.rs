//! Progress of a long-running command, on standard error: a progress bar on a terminal, otherwise an occasional line.

use std::io::Write as _;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// The minimum interval between lines when standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// The bar is erased when this is dropped.
#[derive(Debug)]
pub struct Progress {
    bar: ProgressBar,
    /// The largest amount of remaining work seen, which is taken as the total.
    total: u64,
    last_line: Option<(String, Instant)>,
}

impl Progress {
    pub fn new() -> Self {
        Self { bar: ProgressBar::no_length().with_finish(ProgressFinish::AndClear), total: 0, last_line: None }
    }

    /// Reports the amount of work remaining, in any unit.
    pub fn remaining(&mut self, remaining: u64, text: &str) {
        self.total = self.total.max(remaining);
        let (done, total) = (self.total - remaining, self.total.max(1));
        self.show("[{bar:24}] {wide_msg}", format!("{:3}% {text}", u128::from(done) * 100 / u128::from(total)));
        // `set_length` and `set_position` draw the bar, so they must follow `show`, which sets its style.
        self.bar.set_length(total);
        self.bar.set_position(done);
    }

    /// Hides the bar while `print` writes to the terminal.
    pub fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bar.suspend(print)
    }

    /// Reports an activity of unknown length.
    pub fn message(&mut self, text: &str) {
        self.show("{wide_msg}", text.to_owned());
    }

    fn show(&mut self, template: &str, text: String) {
        if !self.bar.is_hidden() {
            let style = ProgressStyle::with_template(template).expect("the template is valid");
            self.bar.set_style(style.progress_chars("#."));
            self.bar.set_message(text);
        } else if self.line_is_due(&text, Instant::now()) {
            writeln!(std::io::stderr(), "{text}").unwrap_or_default();
        }
    }

    fn line_is_due(&mut self, text: &str, now: Instant) -> bool {
        let due = self.last_line.as_ref().is_none_or(|(last, at)| last != text && now - *at >= LINE_INTERVAL);
        if due {
            self.last_line = Some((text.to_owned(), now));
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_is_relative_to_the_largest_remainder() {
        let mut progress = Progress { bar: ProgressBar::hidden(), ..Progress::new() };
        for (remaining, done) in [(200, 0), (50, 150), (0, 200)] {
            progress.remaining(remaining, "moving chunks");
            assert_eq!((progress.bar.position(), progress.bar.length()), (done, Some(200)));
        }
    }

    #[test]
    fn lines_are_rate_limited_and_not_repeated() {
        let (mut progress, start) = (Progress::new(), Instant::now());
        assert!(progress.line_is_due("a", start));
        assert!(!progress.line_is_due("b", start + LINE_INTERVAL / 2));
        assert!(!progress.line_is_due("a", start + LINE_INTERVAL));
        assert!(progress.line_is_due("b", start + LINE_INTERVAL));
    }
}
