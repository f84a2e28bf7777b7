//! The file in an archive that lists the objects that were left out, or whose path differs from their key.

use crate::ui::{number, printable};

pub const REPORT_NAME: &str = "CAIRN-REPORT.txt";

/// Once a section of the report has this size, further objects are counted but not listed.
const SECTION_BYTES_MAX: usize = 128 * 1024;

#[derive(Debug, Default)]
struct Section {
    lines: String,
    count: u64,
    unlisted: u64,
}

impl Section {
    fn add(&mut self, key: &str, detail: &str) {
        self.count += 1;
        if self.lines.len() < SECTION_BYTES_MAX {
            self.lines += &format!("{}\t{detail}\n", printable(key));
        } else {
            self.unlisted += 1;
        }
    }

    fn text(&self, title: &str) -> Option<String> {
        let rest = if self.unlisted > 0 { format!("... and {} more\n", number(self.unlisted)) } else { String::new() };
        (self.count > 0).then(|| format!("{title}: {}\n\n{}{rest}", number(self.count), self.lines))
    }
}

#[derive(Debug, Default)]
pub struct Report {
    left_out: Section,
    renamed: Section,
}

impl Report {
    pub fn left_out(&mut self, key: &str, reason: &str) {
        self.left_out.add(key, reason);
    }

    pub fn renamed(&mut self, key: &str, path: &str) {
        self.renamed.add(key, path);
    }

    pub fn text(&self) -> Option<String> {
        let left_out = self.left_out.text("Left out of this archive");
        let renamed = self.renamed.text("Renamed to be valid and distinct on all operating systems");
        left_out.into_iter().chain(renamed).reduce(|first, second| format!("{first}\n{second}"))
    }
}
