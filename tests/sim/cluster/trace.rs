//! The timestamped event trace of a simulation.

use std::cell::RefCell;

use tokio::time::Instant;

/// When a seed is replayed, lines are also printed immediately, because the run may not finish.
#[derive(Debug)]
pub struct Trace {
    begin: Instant,
    lines: RefCell<Vec<String>>,
    echo: bool,
}

impl Trace {
    pub fn begin() -> Self {
        let echo = std::env::var_os("CAIRN_SEED").is_some();
        Self { begin: Instant::now(), lines: RefCell::default(), echo }
    }

    pub fn note(&self, line: &str) {
        let line = format!("{:9.3} {line}", self.begin.elapsed().as_secs_f64());
        if self.echo {
            eprintln!("{line}");
        }
        self.lines.borrow_mut().push(line);
    }

    pub fn take(&self) -> Vec<String> {
        self.lines.take()
    }
}
