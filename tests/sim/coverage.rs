//! Records what the simulations of this process have reached, and reports what they have not.
//!
//! - Each client operation is counted with its outcome, once for every kind of fault that is active when it ends.
//! - Two features meet if both have acted on one object. A feature meets the faults that are active during a request for such an object.
//! - The production code logs in nearly every branch that handles a failure. A log statement that was executed therefore stands for
//!   a rare branch, and a scan of the sources finds the others.
//! - The log of each run shows which operations the state machine has applied, and its reasons for rejecting some.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Once};

use cairn_core::lock::{Mutex, MutexGuard};
use cairn_metadata::{LogContent, LogEntry};
use cairn_state_machine::Outcome;
use tracing_subscriber::filter::{Targets, filter_fn};
use tracing_subscriber::layer::Context;
use tracing_subscriber::prelude::*;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The directories whose code runs in a simulation.
const SIMULATED: [&str; 9] = [
    "gateway",
    "lib",
    "metadata",
    "node/src",
    "repair",
    "services/backup",
    "services/events",
    "services/offsite",
    "storage-node",
];

const NO_FAULT: &str = "None";

#[derive(Default)]
struct Coverage {
    faults: BTreeSet<String>,
    operations: BTreeSet<String>,
    /// Counts by operation and fault, and then by outcome.
    pairs: BTreeMap<(String, String), BTreeMap<String, u64>>,
    features: BTreeSet<String>,
    /// For each pair of features that Cairn refuses to combine, the reason.
    refused: BTreeMap<(String, String), &'static str>,
    /// How often two features, or a feature and a fault, have acted on the same object.
    meetings: BTreeMap<(String, String), u64>,
    /// Counts by file and line.
    log_statements: BTreeMap<(&'static str, u32), u64>,
    /// Counts by enum and variant.
    variants: BTreeMap<(&'static str, String), u64>,
}

thread_local! {
    /// The faults that are active in this thread's simulation. Each simulation runs on one thread.
    static ACTIVE_FAULTS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

fn coverage() -> MutexGuard<'static, Coverage> {
    static COVERAGE: LazyLock<Mutex<Coverage>> = LazyLock::new(Mutex::default);
    COVERAGE.lock()
}

/// Begins a simulation on this thread. Also prints the nodes' logs if `RUST_LOG` is set.
pub fn start_recording() {
    static SUBSCRIBED: Once = Once::new();
    SUBSCRIBED.call_once(|| {
        let printed: Targets = std::env::var("RUST_LOG").map(|filter| filter.parse().unwrap()).unwrap_or_default();
        let format = tracing_subscriber::fmt::layer().without_time().with_writer(std::io::stderr);
        let format = format.with_filter(printed.clone());
        // A global filter, so that the spans of other crates cost nothing.
        let enabled = filter_fn(move |it| {
            (it.is_event() && it.target().starts_with("cairn")) || printed.would_enable(it.target(), it.level())
        });
        tracing_subscriber::registry().with(LogStatements).with(format).with(enabled).init();
    });
    ACTIVE_FAULTS.take();
}

struct LogStatements;

impl<S: tracing::Subscriber> tracing_subscriber::Layer<S> for LogStatements {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        if let Some(place) = event.metadata().file().zip(event.metadata().line()) {
            *coverage().log_statements.entry(place).or_default() += 1;
        }
    }
}

/// Names a client's operations, so that those that never run are reported.
pub fn declare(operations: &[&str]) {
    coverage().operations.extend(operations.iter().map(|&name| name.to_owned()));
}

pub fn declare_faults(faults: &[impl Debug]) {
    coverage().faults.extend(faults.iter().map(variant).chain([NO_FAULT.to_owned()]));
}

pub fn declare_features<F: Debug>(features: &[F], refused: &[(F, F, &'static str)]) {
    coverage().features.extend(features.iter().map(variant));
    coverage().refused.extend(refused.iter().map(|(one, other, reason)| (sorted_pair(one, other), *reason)));
}

fn sorted_pair(one: impl Debug, other: impl Debug) -> (String, String) {
    let mut names = [variant(&one), variant(&other)];
    names.sort();
    names.into()
}

pub fn features_meet(one: impl Debug, other: impl Debug) {
    *coverage().meetings.entry(sorted_pair(one, other)).or_default() += 1;
}

pub fn feature_meets_faults(feature: impl Debug) {
    for fault in ACTIVE_FAULTS.with_borrow(Clone::clone) {
        *coverage().meetings.entry((variant(&feature), fault)).or_default() += 1;
    }
}

pub fn set_active_faults(faults: impl IntoIterator<Item = impl Debug>) {
    ACTIVE_FAULTS.set(faults.into_iter().map(|fault| variant(&fault)).collect());
}

/// Records the end of a client's operation.
pub fn operation(name: &str, outcome: &str) {
    let mut faults = ACTIVE_FAULTS.with_borrow(Clone::clone);
    if faults.is_empty() {
        faults.push(NO_FAULT.to_owned());
    }
    let mut coverage = coverage();
    coverage.operations.insert(name.to_owned());
    for fault in faults {
        *coverage.pairs.entry((name.to_owned(), fault)).or_default().entry(outcome.to_owned()).or_default() += 1;
    }
}

/// Records an HTTP request by its status, which is `None` without a response.
pub fn request(name: &str, status: Option<u16>) {
    let outcome = match status {
        Some(..400) => "ok",
        Some(400..500) => "rejected",
        _ => "unknown",
    };
    operation(name, outcome);
}

/// Records a proposal by its outcomes, which are `None` without a response.
pub fn proposal(name: &str, outcomes: Option<&[Outcome]>) {
    let is_rejected = |outcomes: &[Outcome]| outcomes.iter().any(|outcome| matches!(outcome, Outcome::Rejected(_)));
    operation(name, outcomes.map_or("unknown", |outcomes| if is_rejected(outcomes) { "rejected" } else { "ok" }));
}

pub fn log_entry(entry: &LogEntry) {
    let LogContent::Batch(batch) = &entry.content else { return };
    let operations = batch.proposals.iter().flat_map(|it| &it.operations).map(|it| ("Operation", variant(it)));
    let rejections = entry.rejected.iter().flat_map(|it| it.iter()).map(|(.., it)| ("Rejection", variant(it)));
    let mut coverage = coverage();
    operations.chain(rejections).for_each(|key| *coverage.variants.entry(key).or_default() += 1);
}

/// The name of an enum's variant, without the cost of formatting its fields.
fn variant(value: &impl Debug) -> String {
    struct FirstWord(String);
    impl std::fmt::Write for FirstWord {
        fn write_str(&mut self, text: &str) -> std::fmt::Result {
            if self.0.is_empty() { self.0.write_str(text) } else { Err(std::fmt::Error) }
        }
    }
    let mut word = FirstWord(String::new());
    let _ends_early = write!(word, "{value:?}");
    word.0
}

/// Writes the report of all simulations so far, and returns its path.
pub fn write_report() -> PathBuf {
    let mut statements = Vec::new();
    SIMULATED.iter().for_each(|dir| find_log_statements(Path::new(dir), &mut statements));
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("reports/simulation-coverage.md");
    let coverage = coverage();
    let count = |(file, line, _): &(String, u32, String)| coverage.log_statements.get(&(file.as_str(), *line)).copied();
    let statements = statements.iter().map(|it| (format!("`{}:{}` {}", it.0, it.1, it.2), count(it))).collect();
    let report = [
        "# Coverage of the simulations\n".to_owned(),
        coverage.meetings_section("Pairs of features on one object", &coverage.features, |one, other| one < other),
        coverage.meetings_section("Features during faults", &coverage.faults, |_, fault| fault != NO_FAULT),
        coverage.pairs_section(),
        coverage.variants_section("Operations of the state machine", "Operation", "operation.rs"),
        coverage.variants_section("Rejections", "Rejection", "outcome.rs"),
        section("Log statements", statements),
    ];
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, report.join("\n")).unwrap();
    path
}

impl Coverage {
    fn meetings_section(&self, title: &str, others: &BTreeSet<String>, is_pair: fn(&str, &str) -> bool) -> String {
        let pairs = self.features.iter().flat_map(|one| others.iter().map(|other| (one.clone(), other.clone())));
        let item = |pair: (String, String)| {
            let refusal = self.refused.get(&pair).map(|reason| format!(" (refused at the same time: {reason})"));
            (format!("{} and {}{}", pair.0, pair.1, refusal.unwrap_or_default()), self.meetings.get(&pair).copied())
        };
        section(title, pairs.filter(|(one, other)| is_pair(one, other)).map(item).collect())
    }

    fn pairs_section(&self) -> String {
        let mut table = format!("| |{}\n", self.faults.iter().map(|it| format!(" {it} |")).collect::<String>());
        table += &format!("|{}\n", "---|".repeat(self.faults.len() + 1));
        let (mut missing, mut reached) = (String::new(), 0);
        for operation in &self.operations {
            let outcomes = |fault: &String| self.pairs.get(&(operation.clone(), fault.clone()));
            table += &format!("| {operation} |");
            for fault in &self.faults {
                let counts = outcomes(fault).into_iter().flatten().map(|(outcome, count)| format!("{count} {outcome}"));
                table += &format!(" {} |", counts.collect::<Vec<_>>().join(", "));
            }
            table += "\n";
            let never: Vec<&str> = self.faults.iter().filter(|it| outcomes(it).is_none()).map(|it| &**it).collect();
            reached += self.faults.len() - never.len();
            if !never.is_empty() {
                missing += &format!("- {operation}: {}\n", never.join(", "));
            }
        }
        let all = self.faults.len() * self.operations.len();
        format!(
            "## Operations during faults: {reached} of {all}\n\n### Not reached\n\n{missing}\n### Reached\n\n{table}"
        )
    }

    fn variants_section(&self, title: &str, name: &'static str, file: &str) -> String {
        let source = std::fs::read_to_string(Path::new(ROOT).join("metadata/state-machine/src").join(file)).unwrap();
        let (_, body) = source.split_once(&format!("pub enum {name} {{\n")).expect("the file defines the enum");
        let lines = body.lines().take_while(|line| *line != "}").filter_map(|line| line.strip_prefix("    "));
        let variants = lines.filter(|line| line.starts_with(char::is_uppercase));
        let variants = variants.map(|line| line.chars().take_while(char::is_ascii_alphanumeric).collect::<String>());
        section(title, variants.map(|it| (it.clone(), self.variants.get(&(name, it)).copied())).collect())
    }
}

/// Lists the items without a count, and then the others, the rarest first.
fn section(title: &str, mut items: Vec<(String, Option<u64>)>) -> String {
    items.sort_by_key(|(_, count)| *count);
    let missing: String = items.iter().filter(|it| it.1.is_none()).map(|(item, _)| format!("- {item}\n")).collect();
    let reached: Vec<_> = items.iter().filter_map(|(item, count)| Some(format!("- {}: {item}\n", (*count)?))).collect();
    let heading = format!("## {title}: {} of {}", reached.len(), items.len());
    format!("{heading}\n\n### Not reached\n\n{missing}\n### Reached\n\n{}", reached.concat())
}

/// Collects the file, the line and the text of each log statement below a path in the repository.
fn find_log_statements(path: &Path, found: &mut Vec<(String, u32, String)>) {
    let absolute = Path::new(ROOT).join(path);
    if path.file_stem().is_some_and(|name| name == "tests" || name == "benches") {
        return;
    }
    if absolute.is_dir() {
        let names: BTreeSet<_> = absolute.read_dir().unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.iter().for_each(|name| find_log_statements(&path.join(name), found));
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let source = std::fs::read_to_string(absolute).unwrap();
        for (at, prefix) in source.match_indices("tracing::") {
            let Some((level, arguments)) = source[at + prefix.len()..].split_once("!(") else { continue };
            if ["error", "warn", "info", "debug"].contains(&level) {
                let line = u32::try_from(source[..at].matches('\n').count() + 1).unwrap();
                let message = arguments.split('"').nth(1).and_then(|text| text.lines().next()).unwrap_or_default();
                found.push((path.display().to_string(), line, format!("{level}: {message}")));
            }
        }
    }
}

/// Fails if a section of the coverage report is missing, or shows that nothing was reached.
pub fn assert_report_is_meaningful() {
    let path = write_report();
    // Hold the `coverage()` lock while reading, because other tests rewrite the report under that lock.
    let report = (coverage(), std::fs::read_to_string(path).unwrap()).1;
    let headings: Vec<&str> = report.lines().filter(|line| line.starts_with("## ")).collect();
    assert!(headings.len() == 6 && headings.iter().all(|heading| !heading.contains(": 0 of")), "{headings:?}");
}
