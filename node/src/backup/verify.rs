//! Starts and polls the verification of a backup, which can take hours. A process runs at most one for each backup.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::WAIT_SECONDS_MAX;
use cairn_admin_api::api::backup::{
    BackupProgress, BackupTarget, BackupVerification, StartVerificationRequest, VerificationRequest,
};
use cairn_backup::{BackupError, Repository, Verification};
use cairn_core::lock::Mutex;
use cairn_core::{Entropy, LogIndex};
use cairn_jobs::{OnDemand, catalog};
use cairn_offsite::{Copies, PARTS_PER_MILLION_ALL, PackVerification};
use cairn_state_machine::rows::backup::BackupRow;
use cairn_state_machine::rows::pack::CopyLedgerRow;
use tokio::sync::watch;

use super::service::BackupService;
use crate::api_error::{Result, conflict, invalid, not_found};

/// The latest verification of each backup.
pub type Verifications = Mutex<BTreeMap<BackupTarget, VerificationRun>>;

pub struct VerificationRun {
    /// The log index of the settings with which the backup was opened.
    configured: LogIndex,
    sample: u64,
    state: OnDemand<BackupVerification>,
}

struct ExternalCheck {
    has_data: bool,
    copies: Copies,
    sample: u64,
    entropy: Arc<dyn Entropy>,
}

/// Starts a verification, or joins the running one.
pub async fn start(
    service: Arc<BackupService>,
    StartVerificationRequest { target, sample_ppm }: StartVerificationRequest,
) -> Result<BackupVerification> {
    let sample = sample_ppm.unwrap_or(0);
    if sample > PARTS_PER_MILLION_ALL {
        return Err(invalid("the sample must be at most 100%"));
    }
    let (repository, backup) = service.open(target).await?;
    let BackupRow { configured, progress, .. } = backup.clone();
    let client = service.nodes.client.clone();
    let ledger = CopyLedgerRow::read(&client.read_stale())?;
    let has_data = ledger.is_enabled || ledger.totals.packs > 0;
    let external = (target == BackupTarget::External).then(|| ExternalCheck {
        has_data,
        copies: Copies { client, repository: repository.clone(), backup },
        sample,
        entropy: service.access.entropy.clone(),
    });
    // If another copy of the cluster has taken the location, its files may be intact but are not this cluster's backup.
    let displaced = progress.failure.as_ref().filter(|_| progress.is_displaced()).map(|failure| failure.reason.clone());
    let mut jobs = service.verifications.lock();
    let latest = jobs.get(&target).filter(|job| job.configured == configured).map(|job| job.state.poll());
    if let Some(running) = latest.filter(|latest| !latest.finished) {
        let is_enough = jobs[&target].sample >= sample;
        return if is_enough {
            Ok(running)
        } else {
            Err(conflict("a verification of a smaller sample is running: `cairn backup verify` waits for it"))
        };
    }
    let id = jobs.values().map(|job| job.state.poll().id).max().unwrap_or(0) + 1;
    let started = BackupVerification { id, target, ..BackupVerification::default() };
    let state = OnDemand::start(&service.status.jobs, catalog::BACKUP_VERIFICATION, started.clone(), |sender| {
        run(repository, external, displaced, sender)
    });
    jobs.insert(target, VerificationRun { configured, sample, state });
    Ok(started)
}

pub async fn get(
    service: Arc<BackupService>,
    VerificationRequest { id, wait }: VerificationRequest,
) -> Result<BackupVerification> {
    let state = {
        let jobs = service.verifications.lock();
        jobs.values().map(|job| job.state.clone()).find(|state| state.poll().id == id)
    };
    let unknown = || not_found("no such verification: the node has restarted, or a later one has replaced it");
    let state = state.ok_or_else(unknown)?;
    let wait = Duration::from_secs(wait.min(WAIT_SECONDS_MAX));
    Ok(state.wait(wait).await)
}

async fn run(
    repository: Repository,
    external: Option<ExternalCheck>,
    displaced: Option<String>,
    sender: watch::Sender<BackupVerification>,
) -> Result<(), BackupError> {
    let report = |found: &Verification| {
        let progress = BackupProgress { done_bytes: found.bytes, total_bytes: found.total_bytes };
        sender.send_modify(|it| (it.files, it.progress, it.problems) = (found.files, progress, found.problems.clone()));
    };
    let result = repository.verify(&report).await.inspect(report);
    sender.send_modify(|it| it.problems.extend(displaced));
    let found = result?;
    if found.has_outdated_base {
        let problem = "the backup does not yet have the new copy of the metadata that it gets after an upgrade, so this release may be \
            unable to restore it: run `cairn backup status --wait`, and verify again";
        sender.send_modify(|it| it.problems.push(problem.to_owned()));
    }
    if let Some(external) = &external
        && external.copies.replace_metadata(&found, &*external.entropy).await?
    {
        let outlook =
            "the newest point is being made complete again: run `cairn backup status --wait`, and verify again";
        sender.send_modify(|it| it.problems.push(outlook.to_owned()));
    }
    if let Some(ExternalCheck { copies, sample, entropy, has_data: true }) = external {
        let metadata = sender.borrow().clone();
        let report = |found: &PackVerification| {
            sender.send_modify(|it| {
                it.files = metadata.files + found.packs;
                it.packs = Some(found.packs);
                it.progress.done_bytes = metadata.progress.done_bytes + found.bytes;
                it.progress.total_bytes = metadata.progress.total_bytes + found.total_bytes.max(found.bytes);
            });
        };
        let found = copies.verify(sample, entropy.next_u64(), &report).await?;
        report(&found);
        sender.send_modify(|it| it.problems.extend(found.problems));
    }
    sender.send_modify(|it| it.finished = true);
    Ok(())
}
