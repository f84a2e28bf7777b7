//! Runs the `console` blocks of a documentation page and compares their output.
//!
//! ```text
//! one$ cairn node ls         a command on the machine `one`
//! NODE   STATE     ...       compared word by word; `...` matches any words
//! 4f7a.. alive     ...       a placeholder: matches one word, the same throughout the page
//! ...                        on its own, matches any lines
//! cairn: ...                 the command must fail; without such a line it must succeed
//! ```

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::testbed::Testbed;

/// How long a read-only command is retried until its output matches.
const TIMEOUT: Duration = Duration::from_secs(120);

const READ_ONLY_COMMANDS: [&str; 13] = [
    "cairn standby status",
    "cairn status",
    "cairn node ls",
    "cairn node show",
    "cairn node can-stop",
    "cairn drive ls",
    "cairn raft status",
    "cairn bucket ls",
    "cairn bucket show",
    "cairn node token",
    "cairn zone ls",
    "cairn secret status",
    "cairn repair status",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub machine: String,
    pub command: String,
    pub printed: Vec<String>,
}

/// The section under a second-level heading.
pub fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_, section) = page.split_once(&format!("\n## {heading}\n")).expect("the page has this heading");
    section.split_once("\n## ").map_or(section, |(section, _)| section)
}

/// The commands of a page, in order.
pub fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut inside = false;
    for line in page.lines() {
        if line.starts_with("```") {
            inside = line == "```console";
        } else if let Some((machine, command)) = line.split_once("$ ").filter(|(machine, _)| inside && is_name(machine))
        {
            steps.push(Step { machine: machine.to_owned(), command: command.to_owned(), printed: Vec::new() });
        } else if inside {
            steps.last_mut().expect("a block begins with a command").printed.push(line.to_owned());
        }
    }
    steps
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_lowercase())
}

#[derive(Debug, Clone, Default)]
pub struct Bindings(BTreeMap<String, String>);

impl Bindings {
    pub fn substitute(&self, command: &str) -> String {
        let word = |word: &str| self.0.get(word).map_or(word, String::as_str).to_owned();
        command.split(' ').map(word).collect::<Vec<_>>().join(" ")
    }

    /// Matches output against the expected lines, and binds new placeholders on success.
    pub fn matches(&mut self, page: &[String], printed: &str) -> bool {
        let lines: Vec<&str> = printed.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        let page: Vec<&str> = page.iter().map(|line| line.trim()).filter(|line| !line.is_empty()).collect();
        let mut learned = self.clone();
        let matches = lines_match(&mut learned, &page, &lines);
        if matches {
            *self = learned;
        }
        matches
    }
}

fn lines_match(bindings: &mut Bindings, page: &[&str], lines: &[&str]) -> bool {
    match page.split_first() {
        None => lines.is_empty(),
        Some((&"...", rest)) => (0..=lines.len())
            .any(|skipped| attempt(bindings, |bindings| lines_match(bindings, rest, &lines[skipped..]))),
        Some((pattern, rest)) => lines.split_first().is_some_and(|(line, remaining)| {
            let (pattern, line): (Vec<&str>, Vec<&str>) =
                (pattern.split_whitespace().collect(), line.split_whitespace().collect());
            words_match(bindings, &pattern, &line) && lines_match(bindings, rest, remaining)
        }),
    }
}

fn words_match(bindings: &mut Bindings, page: &[&str], words: &[&str]) -> bool {
    match page.split_first() {
        None => words.is_empty(),
        Some((&"...", rest)) => (0..=words.len())
            .any(|skipped| attempt(bindings, |bindings| words_match(bindings, rest, &words[skipped..]))),
        Some((pattern, rest)) => words.split_first().is_some_and(|(word, remaining)| {
            word_matches(bindings, pattern, word) && words_match(bindings, rest, remaining)
        }),
    }
}

/// Keeps new bindings only if the match succeeds.
fn attempt(bindings: &mut Bindings, matcher: impl FnOnce(&mut Bindings) -> bool) -> bool {
    let mut learned = bindings.clone();
    let matched = matcher(&mut learned);
    if matched {
        *bindings = learned;
    }
    matched
}

fn word_matches(bindings: &mut Bindings, pattern: &str, word: &str) -> bool {
    let Some((name, end)) = pattern.split_once("..") else { return pattern == word };
    let Some(word) = word.strip_suffix(end) else { return false };
    let known = bindings.0.entry(format!("{name}..")).or_insert_with(|| word.to_owned());
    known == word
}

/// Rewrites output as if each drive had its own disk, as the pages assume. A testbed's drives share one disk.
fn as_on_separate_disks(output: &str) -> String {
    let output = output.replace("HEALTHY, but not protected against a disk failure", "SAFE: fully redundant");
    output.split_inclusive('\n').filter(|line| !line.contains(" share one disk, so ")).collect()
}

/// Runs a page. Read-only commands are retried until they match; all others must match at once.
pub fn run(testbed: &mut Testbed, page: &str) {
    let mut bindings = Bindings::default();
    let steps = steps(page);
    assert!(!steps.is_empty(), "the page has no commands");
    for Step { machine, command, printed } in steps {
        let typed = bindings.substitute(&command);
        let read_only = READ_ONLY_COMMANDS.iter().any(|prefix| typed.starts_with(prefix));
        let expects_error = printed.iter().any(|line| line.starts_with("cairn: "));
        let started = Instant::now();
        loop {
            let (found, code) = testbed.run(&machine, &typed);
            assert!(read_only || (code != 0) == expects_error, "{machine}$ {typed} ended with {code}:\n{found}");
            if bindings.matches(&printed, &as_on_separate_disks(&found)) {
                break;
            }
            let late = !read_only || started.elapsed() > TIMEOUT;
            assert!(!late, "{machine}$ {typed}\nexpected:\n{}\n\nactual:\n{found}", printed.join("\n"));
            std::thread::sleep(Duration::from_millis(200));
        }
        println!("{machine}$ {command}: {:?}", started.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(bindings: &mut Bindings, page: &str, printed: &str) -> bool {
        bindings.matches(&page.lines().map(str::to_owned).collect::<Vec<_>>(), printed)
    }

    #[test]
    fn steps_are_parsed_from_console_blocks() {
        let page = "text\n```console\none$ cairn a\nA  B\ntwo$ cairn b\n```\n```sh\none$ not this\n```\n";
        let found = steps(page);
        assert_eq!(found.len(), 2);
        assert_eq!((found[0].command.as_str(), &*found[0].printed), ("cairn a", &["A  B".to_owned()][..]));
        assert_eq!((found[1].machine.as_str(), found[1].printed.len()), ("two", 0));
    }

    #[test]
    fn section_ends_at_next_heading() {
        let page = "# A\n\n## B\nb\n### b\nc\n\n## C\nd\n";
        assert_eq!((section(page, "B"), section(page, "C")), ("b\n### b\nc\n", "d\n"));
    }

    #[test]
    fn placeholders_bind_to_one_word() {
        let mut bindings = Bindings::default();
        assert!(matches(&mut bindings, "NODE  S3\n4f.. alive", "NODE S3\n77aa     alive\n"));
        assert_eq!(bindings.substitute("cairn node show 4f.."), "cairn node show 77aa");
        assert!(matches(&mut bindings, "node 4f.., which ...\n...\nend", "node 77aa, which is it\n1\n2\nend"));
        assert!(!matches(&mut bindings, "4f..", "88bb"), "the placeholder is already bound");
        assert!(!matches(&mut bindings, "a b", "a c") && !matches(&mut bindings, "a", "a\nb"));
        assert!(!matches(&mut bindings, "a\nb", "a") && !matches(&mut bindings, "", "a"));
    }
}
