//! What this process contributes to `cairn report`. The state is global, so that it outlasts an in-process restart.
//!
//! A report must have no secret and no object's name. Text is therefore left out unless it is known to be harmless.

use core::fmt::Debug;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use cairn_admin_api::api::report::{ReportFiles, omitted};
use cairn_admin_api::format::timestamp;
use cairn_core::Clock;
use cairn_core::clock::SystemClock;
use cairn_core::lock::Mutex;
use cairn_journal::files::real::RealFs;
use cairn_storage_node::{DirState, DriveDir};
use futures::future::BoxFuture;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::field::{Field, Visit};

use crate::config::node::NodeConfig;
use crate::drives::remembered;

const LINES_MAX: usize = 1000;
const TIMEOUT: Duration = Duration::from_secs(15);

/// The log fields that a report may show as they are, because they hold only Cairn's own ids and names. `message` is safe because
/// a test in `tests/tidy` requires log messages to be constants.
const PLAIN_FIELDS: [&str; 12] =
    ["message", "drive", "node", "member", "session", "stripe", "chunk", "segment", "run", "index", "job", "task"];

pub(crate) type Scrape = dyn Fn() -> BoxFuture<'static, String> + Send + Sync;

#[derive(Default, Clone)]
struct Process {
    config: Option<NodeConfig>,
    lines: VecDeque<String>,
    metrics: Option<Weak<Scrape>>,
}

static PROCESS: LazyLock<Mutex<Process>> = LazyLock::new(Mutex::default);

pub fn set_config(config: &NodeConfig) {
    PROCESS.lock().config = Some(config.clone());
}

/// Makes `cairn report` include the metrics from `scrape`, until the result is dropped.
pub(crate) fn offer_metrics(scrape: Arc<Scrape>) -> Arc<Scrape> {
    PROCESS.lock().metrics = Some(Arc::downgrade(&scrape));
    scrape
}

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let text = format!("{value:?}");
        let text = if PLAIN_FIELDS.contains(&field.name()) { text } else { omitted(&text) };
        self.0 += &format!(" {field}={text}");
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.0 += &format!(" {field}={value}");
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0 += &format!(" {field}={value}");
    }
}

/// Keeps a log event for later reports, unless it comes from a library or is below the level `INFO`.
pub fn record(event: &tracing::Event<'_>) {
    let (level, target) = (*event.metadata().level(), event.metadata().target());
    if level > tracing::Level::INFO || !target.starts_with("cairn") {
        return;
    }
    let mut line = Line(format!("{} {level} {target}", timestamp(SystemClock::start().wall())));
    event.record(&mut line);
    let lines = &mut PROCESS.lock().lines;
    lines.push_back(line.0 + "\n");
    lines.drain(..lines.len().saturating_sub(LINES_MAX));
}

pub(crate) async fn local_files() -> ReportFiles {
    let Process { config, lines, metrics } = PROCESS.lock().clone();
    let metrics = async { timeout(TIMEOUT, metrics?.upgrade()?()).await.ok() };
    let (mut files, metrics) = futures::join!(machine_files(config, Vec::new()), metrics);
    files.insert("log.txt".to_owned(), lines.into_iter().collect());
    files.extend(metrics.map(|text| ("metrics.txt".to_owned(), without_buckets(&text))));
    files
}

/// Removes the series that are labeled with the name of a bucket.
fn without_buckets(metrics: &str) -> String {
    metrics.split_inclusive('\n').filter(|line| !line.contains("{bucket=")).collect()
}

/// The files that need no running server. `drives` are described in addition to the configured ones.
pub async fn machine_files(config: Option<NodeConfig>, mut drives: Vec<PathBuf>) -> ReportFiles {
    let system = rustix::system::uname();
    let system = [system.sysname(), system.release(), system.machine()].map(|it| it.to_string_lossy()).join(" ");
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut settings = serde_json::to_value(&config).unwrap_or_default();
    hide_urls(&mut settings);

    // Inspect the drives on a thread, because a hung disk would block it forever. For the same reason, never join it, and allow
    // only one at a time.
    static THREAD: Semaphore = Semaphore::const_new(1);
    let described = async {
        let (permit, (sender, receiver)) = (THREAD.acquire().await, tokio::sync::oneshot::channel());
        let describe = move || {
            if let Some(config) = config {
                drives.extend(
                    config.drives.into_iter().chain(config.metadata_drives).chain(remembered::added(&config.state)),
                );
                drives.extend(dev_drives(&config.state));
            }
            drives.sort();
            drives.dedup();
            drop((sender.send(drives.iter().map(|path| describe_drive(path)).collect()), permit));
        };
        std::thread::Builder::new().spawn(describe).ok()?;
        receiver.await.ok()
    };
    let described = timeout(TIMEOUT, described).await.ok().flatten();
    ReportFiles::from([
        ("release.txt".to_owned(), format!("cairn {} on {system}\ncores: {cores}\n", env!("CARGO_PKG_VERSION"))),
        ("settings.json".to_owned(), format!("{settings:#}\n")),
        ("drives.txt".to_owned(), described.unwrap_or_else(|| "a drive does not respond\n".to_owned())),
    ])
}

/// The drives that `cairn dev` keeps in its directory.
pub fn dev_drives(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("drive-")).map(|entry| entry.path())
}

/// Hides every URL, because a URL can contain a password or a token. Secret settings are never serialized.
fn hide_urls(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(hide_urls),
        Value::Array(items) => items.iter_mut().for_each(hide_urls),
        Value::String(text) if text.contains("://") => *text = "(a URL)".to_owned(),
        _ => {}
    }
}

fn describe_drive(path: &Path) -> String {
    let location = cairn_platform::device::locate_directory(path);
    let mut lines = vec![path.display().to_string()];
    // List only the names of the mount options, because a value can be a credential.
    lines.extend(location.mount.map(|mount| {
        let options = Vec::from_iter(mount.options.iter().filter_map(|option| option.split('=').next()));
        format!("filesystem: {} ({})", mount.filesystem, options.join(","))
    }));
    lines.extend(
        location.disks.iter().map(|disk| format!("disk: {} {}", disk.name, disk.model.as_deref().unwrap_or_default())),
    );
    lines.extend(
        rustix::fs::statvfs(path)
            .map(|it| format!("free: {} of {} blocks of {} bytes", it.f_bavail, it.f_blocks, it.f_frsize)),
    );
    lines.push(match DriveDir::inspect(&RealFs, path) {
        Ok(DirState::Drive { identity, .. }) => format!("{identity:?}"),
        // Do not name the files, because they may be the objects of another server.
        Ok(DirState::Foreign(_)) => "has other files".to_owned(),
        Ok(DirState::Corrupt(fault)) => format!("is damaged: {:?}", fault.kind),
        Ok(state) => format!("{state:?}"),
        Err(error) => format!("cannot be read: {:?}", error.fault().kind),
    });
    for part in ["chunks", "log", "runs"] {
        let Ok(entries) = std::fs::read_dir(path.join(part)) else { continue };
        let sizes = Vec::from_iter(entries.flatten().filter_map(|entry| Some(entry.metadata().ok()?.len())));
        lines.push(format!("{part}: {} files, {} bytes", sizes.len(), sizes.iter().sum::<u64>()));
    }
    lines.join("\n  ") + "\n"
}
