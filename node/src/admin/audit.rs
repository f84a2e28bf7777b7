//! Starts and polls audits. A process runs at most one at a time; `cairn_repair::scan::audit` does the work.

use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::WAIT_SECONDS_MAX;
use cairn_admin_api::api::audit::{
    Audit, AuditProgress, AuditReport, AuditRequest, AuditedBucket, AuditedDrive, Inventory, Mismatch,
    StartAuditRequest,
};
use cairn_core::lock::Mutex;
use cairn_core::{Clock, Drives};
use cairn_jobs::{Jobs, OnDemand, Report as _, catalog};
use cairn_metadata::Client;
use cairn_repair::scan::audit::{self, Comparison, inventory};
use cairn_repair::scan::drive_states;
use cairn_state_machine::operation::{Operation, RepairCommand};
use tokio::sync::watch;

use super::AdminDeps;
use crate::api_error::{Result, conflict, not_found};
use crate::drives::names::Names;
use crate::status::drive_state;

pub(super) struct Audits {
    client: Client,
    drives: Arc<Drives>,
    clock: Arc<dyn Clock>,
    jobs: Jobs,
    latest: Mutex<Option<Handle>>,
}

#[derive(Clone)]
struct Handle {
    id: u64,
    physical: bool,
    progress: OnDemand<AuditProgress>,
}

impl Handle {
    fn poll(&self) -> Audit {
        Audit { id: self.id, progress: self.progress.poll() }
    }
}

/// Starts an audit, or returns the one that is running. Fails if that one is metadata-only and `physical` is requested.
pub(super) async fn start(audits: Arc<Audits>, StartAuditRequest { physical }: StartAuditRequest) -> Result<Audit> {
    let mut latest = audits.latest.lock();
    if let Some(running) = latest.as_ref().filter(|handle| !handle.poll().progress.is_finished()) {
        if physical && !running.physical {
            return Err(conflict("a metadata-only audit is running: retry when it has finished"));
        }
        return Ok(running.poll());
    }
    let id = latest.as_ref().map_or(1, |handle| handle.id + 1);
    let task = audits.clone();
    let progress =
        OnDemand::start(&audits.jobs, catalog::AUDIT, AuditProgress::Counting { rows: 0 }, |sender| async move {
            let report = task.run(physical, &sender).await;
            report.map(|report| sender.send_modify(|progress| *progress = AuditProgress::Done(Box::new(report))))
        });
    Ok(latest.insert(Handle { id, physical, progress }).poll())
}

pub(super) async fn get(audits: Arc<Audits>, AuditRequest { id, wait }: AuditRequest) -> Result<Audit> {
    let latest = audits.latest.lock().clone();
    let unknown = || not_found("no such audit: the node has restarted, or a later audit has replaced it");
    let handle = latest.filter(|handle| handle.id == id).ok_or_else(unknown)?;
    let wait = Duration::from_secs(wait.min(WAIT_SECONDS_MAX));
    Ok(Audit { id, progress: handle.progress.wait(wait).await })
}

impl Audits {
    pub(super) fn new(deps: &AdminDeps) -> Self {
        Self {
            client: deps.status.client.clone(),
            drives: deps.status.drives.clone(),
            clock: deps.status.clock.clone(),
            jobs: deps.status.jobs.clone(),
            latest: Mutex::default(),
        }
    }

    async fn run(&self, physical: bool, progress: &watch::Sender<AuditProgress>) -> Result<AuditReport> {
        let clock = &*self.clock;
        let started = self.clock.elapsed();
        let view = self.client.read().await?;
        let view = if physical { view.for_background_job() } else { view.into_rows_only() };
        let states = drive_states(&view)?;
        let names = Names::read(&view)?;
        let balance =
            audit::count(&view, clock, &|rows| drop(progress.send_replace(AuditProgress::Counting { rows }))).await?;
        let mut comparison = Comparison::default();
        if physical {
            let report = |stripes| drop(progress.send_replace(AuditProgress::Comparing { stripes }));
            comparison = audit::compare(&self.client, &view, &self.drives, clock, &report).await?;
        }
        // Request a scan, because that is how repair and the status verdict learn of missing chunks.
        if !comparison.missing.is_empty()
            && let Err(error) = self.client.propose(vec![Operation::ControlRepair(RepairCommand::Run)]).await
        {
            tracing::warn!(%error, "the audit found missing chunks, but cannot request a scan; run `cairn repair run`");
        }
        let buckets = balance.buckets.into_iter().map(|(id, (name, ledger))| AuditedBucket {
            name: name.map_or_else(|| id.to_string(), |name| name.to_string()),
            objects: ledger.objects,
            versions: ledger.versions,
            bytes: ledger.bytes,
        });
        let drives = states.iter().map(|(id, row)| {
            let ledger = balance.drives.get(id).copied().unwrap_or_default();
            AuditedDrive {
                id: id.to_string(),
                label: names.drive(*id),
                state: drive_state(row.state),
                chunks: ledger.chunks,
                bytes: ledger.bytes,
                garbage_chunks: ledger.garbage_chunks,
                garbage_bytes: ledger.garbage_bytes,
                inventory: comparison.drives.get(id).cloned().map(to_api),
            }
        });
        let ledgers = balance.mismatches.into_iter().map(|found| Mismatch {
            subject: found.subject,
            recorded: found.recorded,
            counted: found.counted,
        });
        let chunks = comparison.missing.iter().map(|(drive, name)| Mismatch {
            subject: format!("chunk {name}"),
            recorded: format!("on drive {drive}"),
            counted: "missing".to_owned(),
        });
        let mismatches: Vec<_> = ledgers.chain(chunks).collect();
        let drives_agree = comparison.drives.values().all(|drive| drive.missing == 0 && drive.problem.is_none());
        Ok(AuditReport {
            consistent: mismatches.is_empty() && !balance.truncated && drives_agree,
            index: view.index().0,
            rows: balance.rows,
            stripes: balance.stripes,
            extents: balance.extents,
            extents_in_metadata: balance.inline.extents,
            bytes_in_metadata: balance.inline.bytes,
            buckets: buckets.collect(),
            drives: drives.collect(),
            mismatches,
            truncated: balance.truncated,
            physical,
            took_ms: u64::try_from(clock.elapsed().since(started).as_millis()).unwrap_or(u64::MAX),
        })
    }
}

fn to_api(inventory: inventory::Inventory) -> Inventory {
    let inventory::Inventory { present, missing, garbage, unreferenced, quarantined, problem } = inventory;
    Inventory { present, missing, garbage, unreferenced, quarantined, problem }
}
