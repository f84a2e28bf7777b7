//! Checks this node's key files, master keys and witness once a minute, and whenever an operator asks for the status.

use std::convert::Infallible;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::kms::{FileKey, KmsStatus, NodeKeys};
use cairn_admin_api::api::problem::{Problem, ProblemKind, Severity};
use cairn_admin_api::format::counted;
use cairn_admin_api::format::problem::{of_key_sources, of_key_usage};
use cairn_state_machine::Row as _;
use cairn_state_machine::rows::bucket::BucketLedgerRow;
use futures::future::join_all;
use tokio::time::{Instant, sleep_until};

use crate::api_error::Result;
use crate::config::node::NodeConfig;
use crate::config::permissions;
use crate::drives::names::Names;
use crate::drives::witness::WitnessProblem;
use crate::inspection::Inspection;
use crate::kms::{self, Kms, NodeRequest};
use crate::status::{StatusService, node_check, nodes};

const INTERVAL: Duration = Duration::from_secs(60);

/// The interval while a problem needs attention, so that the other nodes soon learn that it is solved.
const INTERVAL_WITH_PROBLEM: Duration = Duration::from_secs(10);

/// Above this number of object versions, the check for missing master keys is skipped, because it reads every version.
const KEY_SCAN_VERSIONS_MAX: u64 = 1_000_000;

/// A scan that has found a missing key is repeated after this multiple of its duration, because the objects may be deleted.
const KEY_SCAN_PAUSE_FACTOR: u32 = 10;

/// Any other scan is repeated after this time, because objects can arrive from a primary site or through another node.
const KEY_SCAN_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The result of the last search for objects whose master key is missing.
struct KeyScan {
    /// The keys that this node had.
    keys: Vec<FileKey>,
    problems: Vec<Problem>,
    repeat_at: Instant,
}

pub(super) async fn run(service: &StatusService, kms: &Arc<Kms>, config: &NodeConfig) -> Infallible {
    let mut requests = service.inspector.start();
    let (mut due, mut scan, mut unreachable_ports) = (Instant::now(), None, Vec::new());
    loop {
        let mut waiting = Vec::new();
        tokio::select! {
            Some(request) = requests.recv() => waiting.push(request),
            () = sleep_until(due) => {}
        }
        while let Ok(request) = requests.try_recv() {
            waiting.push(request);
        }
        // A firewall may make this take seconds, so it is not repeated for a request.
        if due <= Instant::now() {
            unreachable_ports = check_s3_ports(service).await;
            due = Instant::now() + INTERVAL;
        }
        let mut inspection = Inspection { problems: unreachable_ports.clone(), ..Inspection::default() };
        inspection.problems.extend(check_witness(service));
        if let Err(error) = inspect(service, kms, config, &mut scan, &mut inspection).await {
            tracing::debug!(%error, "cannot check the keys");
            inspection.is_incomplete = true;
        }
        if inspection.is_incomplete || inspection.problems.iter().any(|it| it.severity.needs_attention()) {
            due = due.min(Instant::now() + INTERVAL_WITH_PROBLEM);
        }
        service.inspector.publish(inspection);
        // Dropping the requests wakes their callers.
        drop(waiting);
    }
}

async fn inspect(
    service: &StatusService,
    kms: &Arc<Kms>,
    config: &NodeConfig,
    scan: &mut Option<KeyScan>,
    inspection: &mut Inspection,
) -> Result<()> {
    let (state, files, drives) = (config.state.clone(), permissions::key_files(config), service.local_drives.clone());
    let check_files = move || {
        let mut problems = permissions::check(&files);
        problems.extend(drives.opened().iter().find_map(|drive| check_device(&state, drive.dir().path())));
        problems
    };
    inspection.problems.extend(tokio::task::spawn_blocking(check_files).await?);

    let Some(keys) = kms.execute(NodeRequest::CheckVault).await? else { return Ok(()) };
    inspection.problems.extend(of_key_sources(&keys));
    inspection.keys = Some(keys.clone());
    let is_current = |scan: &KeyScan| scan.keys == keys.keys && Instant::now() < scan.repeat_at;
    let mut result = Ok(());
    if !scan.as_ref().is_some_and(is_current) {
        let is_key_missing = scan.iter().flat_map(|scan| &scan.problems).any(|it| it.is(ProblemKind::MasterKeyMissing));
        match scan_keys(service, kms, keys, is_key_missing).await {
            Ok(new) => *scan = Some(new),
            Err(error) => result = Err(error),
        }
    }
    // Report the result of the previous scan if this one has failed.
    inspection.problems.extend(scan.iter().flat_map(|scan| scan.problems.clone()));
    result
}

/// Once a key is known to be missing, the limit on the versions does not apply, so that growth does not end the problem.
async fn scan_keys(service: &StatusService, kms: &Arc<Kms>, node: NodeKeys, is_key_missing: bool) -> Result<KeyScan> {
    let (started, keys) = (Instant::now(), node.keys.clone());
    let ledgers = BucketLedgerRow::all(&service.client.read_stale())?;
    let versions = ledgers.iter().fold(0_u64, |sum, (_, ledger)| sum.saturating_add(ledger.versions));
    if versions > KEY_SCAN_VERSIONS_MAX && !is_key_missing {
        let message = "there are too many objects to check automatically that no master key is missing";
        let next = "After a change of the key file, run `cairn kms status`, which reads all metadata.";
        let problems = vec![Problem::new(ProblemKind::NodeUnchecked, Severity::Hint, message, next)];
        return Ok(KeyScan { keys, problems, repeat_at: started + INTERVAL });
    }
    let usage = kms::usage::of_local_rows(kms).await?;
    let problems = of_key_usage(&KmsStatus { nodes: vec![node] }, &usage);
    let pause = if problems.is_empty() { KEY_SCAN_INTERVAL } else { started.elapsed() * KEY_SCAN_PAUSE_FACTOR };
    Ok(KeyScan { keys, problems, repeat_at: Instant::now() + pause })
}

fn check_device(state: &Path, drive: &Path) -> Option<Problem> {
    if state.metadata().ok()?.dev() != drive.metadata().ok()?.dev() {
        return None;
    }
    let message = format!("the key files in {} are on the same disk as the drive {}", state.display(), drive.display());
    let next =
        "Stop the server, move that directory to a disk that holds no data, and name the new place with --state.";
    Some(Problem::new(ProblemKind::KeyFileExposed, Severity::Hint, message, next))
}

/// Reports a voter whose log would need the witness after a drive failure, if that witness is unusable (ADR 0162).
fn check_witness(service: &StatusService) -> Option<Problem> {
    let problem = service.local_drives.member_witness_problem()?;
    // The witness is first written moments after the start, and this result would be shown for a minute.
    if problem == WitnessProblem::NotWritten {
        return None;
    }
    let status = service.node.status();
    let is_voter = status.members.iter().any(|it| it.member == status.voter && it.is_voter);
    let quorum = &status.log.epoch.quorum;
    let failures = quorum.drive_set.len() + 1 - quorum.copies_len();
    // `failures` drives cost the log its write quorum. A witness helps only if a copy of each entry survives that many.
    if !is_voter || failures >= quorum.copies_len() {
        return None;
    }
    let (cause, remedy) = problem.describe();
    let cause = Names::read(&service.client.read_stale()).unwrap_or_default().replace_ids(&cause);
    let message = format!(
        "the loss of {} would end the node's vote until a quorum readmits it, because {cause}",
        counted(failures, "drive")
    );
    Some(Problem::new(ProblemKind::NoWitness, Severity::Note, message, remedy))
}

async fn check_s3_ports(service: &StatusService) -> Vec<Problem> {
    let Some(cluster) = &service.cluster_view else { return Vec::new() };
    let nodes = match nodes::read(&service.client.read_stale(), &service.node.status(), Some(cluster)) {
        Ok((_, nodes)) => nodes,
        Err(error) => {
            tracing::debug!(%error, "cannot list the nodes to check their S3 ports");
            return Vec::new();
        }
    };
    let checks = nodes.iter().filter(|node| node.is_alive()).map(|node| async move {
        let error = node_check::s3_problem(node).await?;
        let message = format!("the S3 endpoint of node {} is unreachable", node.name());
        let problem = Problem::new(ProblemKind::S3PortUnreachable, Severity::Hint, message, "Check the firewall.");
        Some(problem.about(node).with_details([error]))
    });
    join_all(checks).await.into_iter().flatten().collect()
}
