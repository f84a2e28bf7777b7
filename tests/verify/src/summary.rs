//! The results of the test executables, and the text that `cargo verify` ends with.
//!
//! Only the exit status of an executable decides whether it has failed. Its output provides the names and the counts.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::suite::Size;

const SLOWEST_COUNT: usize = 10;

const NO_TEST_RAN: &str = "\
FAILED: no test ran. Check the filter and CAIRN_LONG, and that no Cargo runner is configured.
The gateway, repair, the metadata store and the state machine have their tests in packages such as cairn-metadata-tests.";

/// The result of one executable.
#[derive(Debug, Default)]
pub struct Outcome {
    executable: String,
    passed: usize,
    failed_tests: Vec<String>,
    /// The exit status, or the error that prevented the run.
    failure: Option<String>,
    /// The reason for each test that could not run. Such a test also counts as passed.
    skipped: Vec<String>,
    /// The seconds that each test took, if they were reported.
    times: Vec<(f64, String)>,
    pub left_out: usize,
}

impl Outcome {
    pub fn new(executable: &str) -> Self {
        Self { executable: executable.to_owned(), ..Self::default() }
    }

    pub fn read_stdout(&mut self, line: &str) {
        // test result: ok. 12 passed; 0 failed; ...
        if let Some(result) = line.strip_prefix("test result: ") {
            self.passed = result.split(' ').nth(1).and_then(|count| count.parse().ok()).unwrap_or(0);
        }
        // test NAME ... ok <1.234s>
        if let Some((test, result)) = line.strip_prefix("test ").and_then(|rest| rest.split_once(" ... ")) {
            let test = format!("{} {test}", self.executable);
            if result.starts_with("FAILED") {
                self.failed_tests.push(test.clone());
            }
            let seconds = result.rsplit_once('<').and_then(|(_, time)| time.strip_suffix("s>")?.parse().ok());
            if let Some(seconds) = seconds {
                self.times.push((seconds, test));
            }
        }
    }

    pub fn read_stderr(&mut self, line: &str) {
        // SKIPPED NAME: REASON, from `cairn_harness::skip`
        if let Some((_test, reason)) = line.split_once("SKIPPED ").and_then(|(_, rest)| rest.split_once(": ")) {
            self.skipped.push(reason.to_owned());
        }
    }

    pub fn fail(&mut self, reason: String) {
        self.failure = Some(reason);
    }
}

#[derive(Debug, Default)]
pub struct Summary(Vec<Outcome>);

impl Summary {
    pub fn add(&mut self, outcome: Outcome) {
        self.0.push(outcome);
    }

    pub fn has_failure(&self) -> bool {
        self.0.iter().any(|outcome| outcome.failure.is_some())
    }

    /// A run without any test is not a success: its arguments were probably mistyped.
    pub fn is_success(&self) -> bool {
        !self.has_failure() && self.passed() > 0
    }

    fn passed(&self) -> usize {
        self.0.iter().map(|outcome| outcome.passed).sum()
    }

    pub fn text(&self, size: Size, build_time: Duration, test_time: Duration) -> String {
        let mut lines = self.slowest();
        let mut reasons = BTreeMap::new();
        for reason in self.0.iter().flat_map(|outcome| &outcome.skipped) {
            *reasons.entry(reason).or_insert(0) += 1;
        }
        for (reason, count) in &reasons {
            lines.push(format!("SKIPPED {}: {reason}", tests(*count)));
        }
        let left_out: usize = self.0.iter().map(|outcome| outcome.left_out).sum();
        if size == Size::Short && left_out > 0 {
            lines.push(format!(
                "Left out: {} with real servers or a browser. `CAIRN_FULL=1 cargo verify` runs them.",
                tests(left_out)
            ));
            lines.push(
                "docs/testing.md lists the programs that some of them need, and describes the long suite.".to_owned(),
            );
        }
        if size == Size::Full {
            lines.push("Left out: the long suite and the optional S3 clients, whose tests return at once. See docs/testing.md.".to_owned());
        }
        for outcome in &self.0 {
            let Some(reason) = &outcome.failure else { continue };
            lines.extend(outcome.failed_tests.iter().map(|test| format!("FAILED {test}")));
            if outcome.failed_tests.is_empty() {
                lines.push(format!("FAILED {}: {reason}", outcome.executable));
            }
        }
        let passed = tests(self.passed().saturating_sub(reasons.values().sum()));
        let times = format!("in {} s, after {} s of compiling", test_time.as_secs(), build_time.as_secs());
        if self.has_failure() {
            lines.push(format!("FAILED: see the lines above. {passed} passed {times}."));
        } else if self.is_success() {
            lines.push(format!("OK: {passed} passed {times}."));
        } else {
            lines.push(NO_TEST_RAN.to_owned());
        }
        lines.join("\n") + "\n"
    }

    fn slowest(&self) -> Vec<String> {
        let mut times: Vec<_> = self.0.iter().flat_map(|outcome| &outcome.times).collect();
        if times.is_empty() {
            return Vec::new();
        }
        times.sort_by(|a, b| b.0.total_cmp(&a.0));
        let mut lines = vec!["The slowest tests:".to_owned()];
        lines.extend(times.iter().take(SLOWEST_COUNT).map(|(seconds, test)| format!("{seconds:>7.1} s  {test}")));
        lines
    }
}

fn tests(count: usize) -> String {
    if count == 1 { "1 test".to_owned() } else { format!("{count} tests") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(outcome: Outcome) -> String {
        Summary(vec![outcome]).text(Size::Short, Duration::from_secs(1), Duration::from_secs(2))
    }

    #[test]
    fn summary_names_what_failed_was_skipped_and_was_left_out() {
        let mut outcome = Outcome::new("cairn/s3");
        outcome.left_out = 5;
        outcome.read_stdout("test a::quick ... ok <0.500s>");
        outcome.read_stdout("test a::slow ... FAILED <12.000s>");
        outcome.read_stderr("SKIPPED a::needs: it needs: mc");
        outcome.read_stdout("test result: FAILED. 2 passed; 1 failed; 0 ignored");
        outcome.fail("exit status: 101".to_owned());
        let text = text_of(outcome);
        assert!(text.starts_with("The slowest tests:\n   12.0 s  cairn/s3 a::slow\n"), "{text}");
        assert!(text.contains("\nSKIPPED 1 test: it needs: mc\nLeft out: 5 tests"), "{text}");
        assert!(text.contains("\nFAILED cairn/s3 a::slow\nFAILED: see the lines above. 1 test passed"), "{text}");
    }

    #[test]
    fn run_without_a_test_is_not_a_success() {
        let mut outcome = Outcome::new("cairn/s3");
        outcome.read_stdout("test result: ok. 0 passed; 0 failed; 0 ignored; 0 measured; 110 filtered out");
        assert!(!Summary(vec![outcome]).is_success());
        assert!(!Summary::default().is_success());
        assert!(text_of(Outcome::new("cairn/s3")).starts_with("FAILED: no test ran"));
    }

    #[test]
    fn executable_that_is_killed_has_failed() {
        let mut outcome = Outcome::new("cairn/sim");
        outcome.read_stdout("test a ... ok");
        outcome.fail("signal: 9".to_owned());
        assert!(text_of(outcome).starts_with("FAILED cairn/sim: signal: 9"));
    }
}
