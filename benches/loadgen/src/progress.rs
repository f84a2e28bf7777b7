//! Progress output. It goes to standard error, so that programs can parse the report on standard output.

use std::time::Duration;

use cairn_core::clock::MonotonicTime;
use cairn_core::units::MIB;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::worker::Shared;

const TERMINAL_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between lines when standard error is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgressOutput {
    Silent,
    Shown,
}

impl ProgressOutput {
    pub(crate) fn print(self, text: &str) {
        if self == Self::Shown {
            eprintln!("{text}");
        }
    }

    /// A progress bar that is drawn only on a terminal, and erased when dropped.
    pub(crate) fn bar(self, length: u64, template: &str) -> ProgressBar {
        let bar = if self == Self::Shown { ProgressBar::new(length) } else { ProgressBar::hidden() };
        let style = ProgressStyle::with_template(template).expect("the template is valid");
        bar.with_style(style).with_finish(ProgressFinish::AndClear)
    }

    /// Reports the current rates periodically. Never returns.
    pub(crate) async fn report_rates(self, shared: &Shared, start: MonotonicTime) {
        let bar = self.bar(0, "{wide_msg}");
        let interval = if bar.is_hidden() { LOG_INTERVAL } else { TERMINAL_INTERVAL };
        let mut tick = tokio::time::interval_at(tokio::time::Instant::now() + interval, interval);
        let (mut previous, mut previous_time) = ((0, 0, 0), start);
        loop {
            tick.tick().await;
            let now = shared.clock.elapsed();
            let (current, errors) = {
                let stats = shared.stats.lock();
                (stats.running_totals(), stats.errors)
            };
            let seconds = now.since(previous_time).as_secs_f64().max(f64::MIN_POSITIVE);
            let rate = |current: u64, previous: u64| (current - previous) as f64 / seconds;
            let line = format!(
                "{:.0} of {:.0} s: {:.0} operations/s, {:.0} objects/s, {:.1} MiB/s, {errors} errors",
                now.since(start).as_secs_f64(),
                shared.plan.duration.as_secs_f64(),
                rate(current.0, previous.0),
                rate(current.1, previous.1),
                rate(current.2, previous.2) / MIB as f64,
            );
            if bar.is_hidden() {
                self.print(&line)
            } else {
                bar.set_message(line)
            }
            (previous, previous_time) = (current, now);
        }
    }
}
