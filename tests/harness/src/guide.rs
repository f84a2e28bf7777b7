//! Runs the `console` blocks of a guide, and compares the output that they show with what the program prints.
//!
//! ```text
//! two$ cairn node ls         a command on the machine `two`; a bare `$` is the machine `one`
//! Continue? [y/N] y          a prompt, and the reply that is typed
//! ```
//!
//! Commands run on a terminal. Their output must be equal to that in the guide, except for white space, for the ids, times and
//! sizes that [`pattern`] recognizes, and for the order of lines, because lists are sorted by id. An id that the guide has shown can be used in its later commands. A guide has only the steps
//! that a reader takes: the test injects the faults and stores the objects, between two blocks.
//!
//! To generate output, replace the lines or words that have changed with `...`, and run the test with `CAIRN_GOLDEN=write`. It then
//! writes the real output into the guide. Keep the words that identify the state, because they are what a status command waits for.
//! Afterwards, align the tables, whose columns are as wide as the real paths, and put `EXAMPLE` into any key.

mod pattern;

use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use self::pattern::Ids;
use crate::testbed::{PROMPTS, Testbed};

/// How long a read-only command is repeated until its output matches.
const TIMEOUT: Duration = Duration::from_secs(120);

const READ_ONLY_COMMANDS: [&str; 19] = [
    "cairn backup status",
    "cairn bucket ls",
    "cairn bucket show",
    "cairn drive ls",
    "cairn du",
    "cairn node can-stop",
    "cairn node ls",
    "cairn node show",
    "cairn node token",
    "cairn policy check",
    "cairn profile ls",
    "cairn raft status",
    "cairn recover status",
    "cairn repair status",
    "cairn secret status",
    "cairn standby status",
    "cairn status",
    "cairn unreadable",
    "cairn zone ls",
];

/// A command, and the output that the guide shows for it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Step {
    /// The nearest heading above it, of any level.
    heading: String,
    /// The number of its `console` block below that heading, starting at 1.
    block: usize,
    machine: String,
    command: String,
    /// The numbers of the lines that have its output.
    output: Range<usize>,
}

/// The exit code that a command must have, unless it is read-only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Success,
    Refusal,
}

#[derive(Debug)]
pub struct Guide {
    path: PathBuf,
    text: String,
    ids: Ids,
    /// Pairs of a text in the guide and its real value.
    examples: Vec<(String, String)>,
}

impl Guide {
    /// Reads a page, given its path below `docs`.
    pub fn open(page: &str) -> Self {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page);
        let text = fs::read_to_string(&path).expect("the guide exists");
        Self { path, text, ids: Ids::default(), examples: Vec::new() }
    }

    /// Declares that `example`, in the commands and the output of the guide, stands for `real`.
    pub fn substitute(&mut self, example: &str, real: &str) {
        self.examples.push((example.to_owned(), real.to_owned()));
    }

    /// The first code block in `language` after a heading.
    pub fn code(&self, heading: &str, language: &str) -> &str {
        let (_, section) = self.text.split_once(&format!("# {heading}\n")).expect("the guide has this heading");
        let (_, code) = section.split_once(&format!("```{language}\n")).expect("the guide has such a block");
        code.split_once("```").expect("the block ends").0
    }

    /// Runs the commands between a heading and the next one, which must succeed.
    pub fn follow(&mut self, testbed: &mut Testbed, heading: &str) {
        self.follow_steps(testbed, Outcome::Success, |step| step.heading == heading);
    }

    /// Runs the commands of one `console` block below a heading. The first block has the number 1.
    pub fn follow_block(&mut self, testbed: &mut Testbed, heading: &str, block: usize, outcome: Outcome) {
        self.follow_steps(testbed, outcome, |step| step.heading == heading && step.block == block);
    }

    fn follow_steps(&mut self, testbed: &mut Testbed, outcome: Outcome, is_selected: impl Fn(&Step) -> bool) {
        let selected = steps(&self.text).into_iter().enumerate().filter(|(_, step)| is_selected(step));
        let selected: Vec<_> = selected.collect();
        assert!(!selected.is_empty(), "{} has no such commands", self.path.display());
        for (position, step) in selected {
            self.run(testbed, position, &step, outcome);
        }
    }

    /// A read-only command is repeated until it matches; any other must match at once.
    fn run(&mut self, testbed: &mut Testbed, position: usize, step: &Step, outcome: Outcome) {
        let shown: Vec<&str> = self.text.lines().take(step.output.end).skip(step.output.start).collect();
        let shown = shown.join("\n");
        let is_writing = std::env::var_os("CAIRN_GOLDEN").is_some_and(|value| value == "write");
        let command = self.to_real(&step.command);
        let replies: Vec<_> = shown.lines().filter_map(reply).map(|reply| self.to_real(reply)).collect();
        let is_read_only = READ_ONLY_COMMANDS.iter().any(|prefix| command.starts_with(prefix));
        let place = format!("{}:{}: {}$ {command}", self.path.display(), step.output.start, step.machine);
        let started = Instant::now();
        loop {
            let (printed, code) = testbed.run_on_terminal(&step.machine, &command, &replies);
            let printed = self.to_examples(&as_on_separate_disks(&printed));
            let has_outcome = (code == 0) == (outcome == Outcome::Success);
            assert!(is_read_only || has_outcome, "{place} ended with {code}:\n{printed}");
            if self.ids.compare(&shown, &printed) {
                break;
            }
            if is_writing && self.ids.compare_with_wildcards(&shown, &printed) {
                self.write_output(position, &self.ids.to_shown(&printed));
                break;
            }
            let can_wait = is_read_only && started.elapsed() < TIMEOUT;
            assert!(can_wait, "{place}\nThe guide shows:\n{shown}\n\nThe program prints:\n{printed}");
            std::thread::sleep(Duration::from_millis(200));
        }
        println!("{place}: {:?}", started.elapsed());
    }

    fn to_real(&self, text: &str) -> String {
        let text = self.ids.to_real(text);
        self.examples.iter().fold(text, |text, (example, real)| text.replace(example, real))
    }

    fn to_examples(&self, printed: &str) -> String {
        self.examples.iter().fold(printed.to_owned(), |text, (example, real)| text.replace(real, example))
    }

    /// Replaces the output of a step in the file. Other tests may be writing other steps.
    fn write_output(&self, position: usize, printed: &str) {
        let lock = File::open(&self.path).expect("the guide exists");
        lock.lock().expect("the guide can be locked");
        let text = fs::read_to_string(&self.path).expect("the guide can be read");
        let mut lines: Vec<&str> = text.lines().collect();
        lines.splice(steps(&text)[position].output.clone(), printed.trim_end().lines().map(str::trim_end));
        fs::write(&self.path, lines.join("\n") + "\n").expect("the guide can be written");
    }
}

/// The commands of a page, in order.
fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let (mut heading, mut block) = ("", 0);
    let mut language = None;
    for (number, line) in page.lines().enumerate() {
        if let Some(name) = line.strip_prefix("```") {
            language = if language.is_none() { Some(name) } else { None };
            block += usize::from(language == Some("console"));
        } else if language.is_none() && line.starts_with('#') {
            heading = line.trim_start_matches(['#', ' ']);
            block = 0;
        } else if language == Some("console") {
            match command(line) {
                Some((machine, command)) => steps.push(Step {
                    heading: heading.to_owned(),
                    block,
                    machine: machine.to_owned(),
                    command: command.to_owned(),
                    output: number + 1..number + 1,
                }),
                None => steps.last_mut().expect("a block begins with a command").output.end = number + 1,
            }
        }
    }
    steps
}

/// The machine and the command, if the line begins with a shell prompt.
fn command(line: &str) -> Option<(&str, &str)> {
    let (machine, command) = line.split_once("$ ")?;
    if machine.is_empty() {
        return Some(("one", command));
    }
    machine.bytes().all(|byte| byte.is_ascii_lowercase()).then_some((machine, command))
}

/// What the reader types, if the line has a prompt of the program.
fn reply(line: &str) -> Option<&str> {
    PROMPTS.iter().find_map(|prompt| Some(line.split_once(prompt)?.1))
}

/// Rewrites output as if each drive had its own disk, as the guides assume. The drives of a testbed share one disk, or are in memory.
fn as_on_separate_disks(output: &str) -> String {
    const WARNINGS: [&str; 3] = [" share one disk, so ", " shares a device with another drive", " is in memory"];
    let output = output.replace("HEALTHY, but not protected against a disk failure", "SAFE: fully redundant");
    output.split_inclusive('\n').filter(|line| !WARNINGS.iter().any(|warning| line.contains(warning))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_read_from_console_blocks() {
        let page = "# A\n```sh\n# no heading\n$ no step\n```\n```console\n$ cairn a\nA  B\ntwo$ cairn b\n```\n\
                    ```console\n$ cairn c\n```\n### B\n```console\n$ cairn d\n```\n";
        let steps = steps(page);
        let places: Vec<_> = steps.iter().map(|step| (&*step.heading, step.block, &*step.machine)).collect();
        assert_eq!(places, [("A", 1, "one"), ("A", 1, "two"), ("A", 2, "one"), ("B", 1, "one")]);
        assert_eq!((&*steps[0].command, &steps[0].output), ("cairn a", &(7..8)));
        assert!(steps[1].output.is_empty());
    }

    #[test]
    fn reply_is_what_follows_a_prompt() {
        assert_eq!(reply("Continue? [y/N] y"), Some("y"));
        assert_eq!(reply("Continued."), None);
    }
}
