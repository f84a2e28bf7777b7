//! Decides from this member's rows whether each job may run, and loads and saves the jobs' cursors.

use std::sync::Arc;

use cairn_core::idle::IdleTracker;
use cairn_jobs::{Gate, JobError, JobSpec, JobStore, Jobs, RepairPause, Runner, RunsOn};
use cairn_metadata::Client;
use cairn_state_machine::rows::background::{JobCursorRow, PausedJobsRow};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::repair::RepairSettingsRow;
use cairn_state_machine::rows::session::{Lease, LeaseRow};
use cairn_state_machine::rows::standby::Site;
use cairn_state_machine::{Operation, Outcome, Rejection, Row};
use futures::future::BoxFuture;

pub const REPAIR_PAUSED: &str = "repair is paused; run `cairn repair resume`";
pub const RECOVERING: &str = "a recovery is unfinished; see `cairn recover status`";

/// A runner for jobs that use the metadata. A job that needs a lease runs while the session of `client` holds it.
pub fn runner(jobs: &Jobs, client: &Client) -> Runner {
    Runner::new(jobs, Arc::new(RowStore(client.clone())))
}

#[derive(Debug)]
struct RowStore(Client);

impl JobStore for RowStore {
    fn gate(&self, job: &JobSpec) -> Result<Gate, JobError> {
        let rows = self.0.read_stale();
        let is_own = |lease: LeaseRow| lease.holder == self.0.session();
        let runs_here = match job.runs_on {
            RunsOn::RepairLeader => LeaseRow::get(&rows, &Lease::Repair)?.is_some_and(is_own),
            RunsOn::EventsLeader => LeaseRow::get(&rows, &Lease::Events)?.is_none_or(is_own),
            RunsOn::EveryNode | RunsOn::Request => true,
        };
        // Expiration does not run on a standby site, which receives the deletions from the primary.
        if !runs_here || (job.name == cairn_jobs::catalog::EXPIRATION.name && Site::write_refusal(&rows)?.is_some()) {
            return Ok(Gate::Standby);
        }
        if job.cannot_pause.is_none() && PausedJobsRow::read(&rows)?.contains(job.name) {
            return Ok(Gate::Paused(format!("paused by an administrator; run `cairn jobs resume {}`", job.name)));
        }
        if job.waits_for_recovery && RecoveryRow::unfinished(&rows)?.is_some() {
            return Ok(Gate::Blocked(RECOVERING));
        }
        Ok(match job.repair_pause {
            RepairPause::Ignored => Gate::Open,
            _ if !RepairSettingsRow::get(&rows, &())?.unwrap_or_default().paused => Gate::Open,
            RepairPause::Stops => Gate::Paused(REPAIR_PAUSED.to_owned()),
            RepairPause::MovesNoData => Gate::MovesNoData(REPAIR_PAUSED),
        })
    }

    fn idle(&self) -> IdleTracker {
        self.0.idle().clone()
    }

    /// Reads the local rows, which may be stale. That is enough: if they show this session's lease, they also have the last
    /// cursor of the lease's previous holder.
    fn cursor(&self, job: &JobSpec) -> Result<Vec<u8>, JobError> {
        let row = JobCursorRow::get(&self.0.read_stale(), &job.name.to_owned())?;
        Ok(row.map(|row| row.cursor.into()).unwrap_or_default())
    }

    fn save_cursor(&self, job: &'static JobSpec, cursor: Vec<u8>) -> BoxFuture<'_, Result<(), JobError>> {
        Box::pin(async move {
            if self.cursor(job)? == cursor {
                return Ok(());
            }
            let save = Operation::SaveJobCursor(job.name.to_owned(), cursor.into());
            match self.0.propose(vec![save]).await?.pop() {
                // `LeaseHeld` means that another session now holds the lease. That is not an error here: [`Self::gate`] stops the
                // job before its next step.
                Some(Outcome::Rejected(rejection)) if rejection != Rejection::LeaseHeld => Err(rejection.into()),
                _ => Ok(()),
            }
        })
    }
}
