//! The table of fuzz targets, and the properties that hold for all of them.
//!
//! A target computes checksums, MACs and signatures itself, so that a mutated input reaches the code behind them.

mod data;
mod identity;
mod metadata;
mod minio_drives;
mod peers;
mod remote;
mod requests;
mod script;
pub mod search;
mod server;
mod tables;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::sync::Once;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_journal::FileSystem;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};

/// The most memory that one input may hold at a time. An input has a few kilobytes, and no message or record exceeds 64 MiB.
const ALLOCATED_BYTES_MAX: isize = 128 << 20;

/// Separates the parts of an input, such as the header and the body of a message.
const SEPARATOR: &[u8] = b"\n---\n";

/// Separates inputs that run one after the other on the same node.
const NEXT_INPUT: &[u8] = b"\n=== next input ===\n";

pub struct Target {
    pub name: &'static str,
    /// The page in docs/formats that describes the target's input.
    pub format: Option<&'static str>,
    /// Returns whether the input was accepted, and panics if a property does not hold.
    pub run: fn(&[u8]) -> bool,
    /// Inputs that `run` accepts.
    pub samples: fn() -> Vec<Vec<u8>>,
}

macro_rules! targets {
    ($($name:literal, $format:expr, $run:path, $samples:expr;)*) => {
        &[$(Target { name: $name, format: $format, run: $run, samples: $samples }),*]
    };
}

pub const TARGETS: &[Target] = targets! {
    "chunk", Some("chunk"), data::chunk, data::chunk_samples;
    "stripe", Some("stripe"), data::stripe, data::stripe_samples;
    "drive", Some("drive"), data::drive, data::drive_samples;
    "reserve", Some("drive"), data::reserve, data::reserve_samples;
    "journal", Some("journal"), data::journal, data::journal_samples;
    "oplog", Some("oplog"), metadata::oplog, metadata::oplog_samples;
    "raft", Some("raft"), metadata::raft, metadata::raft_samples;
    "runs", Some("runs"), metadata::runs, metadata::runs_samples;
    "rows", Some("rows"), metadata::rows, metadata::rows_samples;
    "operations", Some("operations"), metadata::operations, metadata::operations_samples;
    "backup", Some("backup"), metadata::backup, metadata::backup_samples;
    "wire-request", Some("wire"), peers::wire_request, peers::wire_request_samples;
    "wire-response", Some("wire"), peers::wire_response, peers::wire_response_samples;
    "peer-call", Some("wire"), peers::call, peers::call_samples;
    "raft-call", Some("raft-wire"), peers::raft_call, peers::raft_call_samples;
    "join-token", Some("join-token"), identity::join_token, identity::join_token_samples;
    "secrets", Some("encrypted-secrets"), identity::secrets, identity::secrets_samples;
    "policy", None, identity::policy, identity::policy_samples;
    "jwt", None, identity::jwt, identity::jwt_samples;
    "minio-export", None, identity::minio_export, identity::minio_export_samples;
    "minio-xl-meta", None, minio_drives::xl_meta, || minio_drives::samples("xl-meta");
    "minio-s2", None, minio_drives::s2, || minio_drives::samples("s2");
    "minio-dare", None, minio_drives::dare, || minio_drives::samples("dare");
    "minio-settings", None, minio_drives::settings, || minio_drives::samples("settings");
    "table-metadata", Some("tables"), tables::metadata, || sample_file("table-metadata");
    "table-route", None, tables::route, tables::route_samples;
    "s3-response", None, remote::s3, remote::s3_samples;
    "migration", None, remote::migration, remote::s3_samples;
    "nats-response", None, remote::nats, remote::nats_samples;
    "s3", None, requests::run, requests::s3_samples;
    "iam", None, requests::run, requests::iam_samples;
    "admin", None, requests::admin, requests::admin_samples;
};

thread_local! {
    static FIRST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
    /// The bytes that this thread has allocated and not freed since the input began, and their maximum.
    static ALLOCATED: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

impl Target {
    /// Resets the node to the state of the fixture, and runs an input.
    pub fn check(&self, input: &[u8]) -> Result<bool, String> {
        if server::has_kept_changes() {
            server::discard();
        }
        self.continue_with(input)
    }

    /// Runs an input without resetting the node after the previous input. Discards the node after a failure.
    fn continue_with(&self, input: &[u8]) -> Result<bool, String> {
        let result = split(input, NEXT_INPUT).into_iter().try_fold(true, |all, input| Ok(self.observe(input)? && all));
        result.inspect_err(|_| server::discard())
    }

    /// Runs one input. A panic counts as a failure even if a task or a request handler has caught it.
    fn observe(&self, input: &[u8]) -> Result<bool, String> {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let previous = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                FIRST_PANIC.with_borrow_mut(|first| _ = first.get_or_insert_with(|| panic.to_string()));
                previous(panic);
            }));
        });
        FIRST_PANIC.set(None);
        ALLOCATED.set((0, 0));
        let accepted = std::panic::catch_unwind(|| (self.run)(input));
        match (FIRST_PANIC.take(), ALLOCATED.get().1) {
            (Some(panic), _) => Err(panic),
            (None, peak) if peak > ALLOCATED_BYTES_MAX => Err(format!("allocated {peak} bytes")),
            (None, _) => accepted.map_err(|_| "a panic of another thread was resumed".to_owned()),
        }
    }

    /// The inputs that once failed, and those that reached new code. Each line has a target's name and an input in Base64.
    pub fn corpus(&self) -> Vec<Vec<u8>> {
        let text = ["findings.txt", "corpus.txt"].map(|name| read(&format!("tests/fuzz/{name}"))).concat();
        let own = text.lines().filter_map(|line| line.strip_prefix(self.name)?.strip_prefix(' '));
        own.map(|input| BASE64.decode(input).unwrap()).collect()
    }
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

#[expect(unsafe_code, reason = "the trait is unsafe; every call is passed on to the system's allocator")]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (bytes, peak) = ALLOCATED.get();
        let bytes = bytes.saturating_add_unsigned(layout.size());
        ALLOCATED.set((bytes, peak.max(bytes)));
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        let (bytes, peak) = ALLOCATED.get();
        ALLOCATED.set((bytes.saturating_sub_unsigned(layout.size()), peak));
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Reads a file of the repository, which is the working directory of tests and of `tests/fuzz/run`.
fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {path}: {error}"))
}

/// The samples in a file of tests/fuzz/samples.
fn sample_file(name: &str) -> Vec<Vec<u8>> {
    read(&format!("tests/fuzz/samples/{name}.txt")).trim_end().split("\n===\n").map(Vec::from).collect()
}

fn split<'a>(input: &'a [u8], separator: &[u8]) -> Vec<&'a [u8]> {
    let mut start = 0;
    let ends = memchr::memmem::find_iter(input, separator).chain([input.len()]);
    ends.map(|end| &input[std::mem::replace(&mut start, end + separator.len())..end]).collect()
}

fn replace(input: &[u8], old: &[u8], new: &[u8]) -> Vec<u8> {
    split(input, old).join(new)
}

/// The first parts of an input. Missing ones are empty.
fn parts<const N: usize>(input: &[u8]) -> [&[u8]; N] {
    let mut parts = split(input, SEPARATOR).into_iter();
    [(); N].map(|()| parts.next().unwrap_or_default())
}

/// A checksum as the formats define it: the first 16 bytes of BLAKE3 in key derivation mode.
fn checksum(context: &str, parts: &[&[u8]]) -> [u8; 16] {
    *blake3::derive_key(&format!("cairn 2026 {context} v1"), &parts.concat()).first_chunk().unwrap()
}

/// A runtime with simulated time. It has no I/O driver, so no input can open a connection.
fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
}

pub fn simulate<T>(future: impl Future<Output = T>) -> T {
    let limited = async { tokio::time::timeout(std::time::Duration::from_secs(3600), Box::pin(future)).await };
    runtime().block_on(limited).expect("the input hangs")
}

fn dir() -> PathBuf {
    "/drive".into()
}

/// A simulated disk with these files in [`dir`].
fn disk_with<'a>(files: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> FaultyFs {
    let disk = FaultyFs::new(0, FaultPlan::default());
    disk.create_dir_all(&dir()).unwrap();
    for (name, contents) in files {
        let file = disk.create(&dir().join(name)).unwrap();
        file.write_all_vectored_at(&[contents.to_vec().into()], 0).unwrap();
        file.sync_data().unwrap();
    }
    disk
}

fn files_in(disk: &FaultyFs, dir: &Path) -> Vec<(String, Vec<u8>)> {
    let read = |name: String| {
        let file = disk.open(&dir.join(&name)).unwrap();
        let mut contents = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(&mut contents, 0).unwrap();
        (name, contents)
    };
    disk.list(dir).unwrap().into_iter().map(|entry| read(entry.name)).collect()
}
