//! The job of a paired site. It runs the workers that the site's role needs, and replaces them when the role changes.

use std::sync::Arc;
use std::time::Duration;

use cairn_jobs::{Context, Job, JobError, Step};
use cairn_state_machine::operation::StandbyChange;
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::role::{RoleEvent, RoleState, SiteRole};
use cairn_state_machine::rows::session::{Lease, LeaseRow};
use cairn_state_machine::rows::standby::{Pairing, Site};
use cairn_state_machine::{Operation, Row};
use futures::FutureExt;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use crate::follower::Follower;
use crate::protocol::Request;
use crate::{Result, Standby};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How soon a paired site acts on a new role.
pub(crate) const ROLE_INTERVAL: Duration = Duration::from_millis(100);

/// A planned switch that takes longer is given up.
pub(crate) const SWITCH_TIMEOUT: Duration = Duration::from_secs(30);

/// With more lag than this, no planned switch begins, and a primary reports that it cannot reach the standby.
pub(crate) const CLOSE_LAG: Duration = Duration::from_secs(10);

pub(crate) struct StandbyJob {
    standby: Arc<Standby>,
    workers: Option<Workers>,
}

struct Workers {
    state: (Pairing, RoleState, u64),
    started: Instant,
    _tasks: [AbortOnDropHandle<()>; 2],
}

impl StandbyJob {
    pub(crate) fn new(standby: Arc<Standby>) -> Self {
        Self { standby, workers: None }
    }
}

impl Job for StandbyJob {
    type Cursor = ();
    const STOPS_MID_STEP: bool = true;

    async fn step(&mut self, cx: &Context, _: &mut ()) -> Result<Step, JobError> {
        let standby = &self.standby;
        let view = standby.deps.client.read_stale().into_rows_only();
        let Some(site) = Site::read(&view)? else { return Ok(Step::Idle) };
        if RecoveryRow::is_drill(&view)? {
            return Ok(Step::Idle);
        }
        if LeaseRow::get(&view, &Lease::Events)?.is_none() {
            self.workers = None;
            // Another node may win the lease. The job's gate checks who holds it before the next step.
            let session = standby.deps.client.session();
            standby.deps.client.propose(vec![Operation::TakeLease { lease: Lease::Events, session }]).await?;
            return Ok(Step::Idle);
        }
        let state = (site.pairing, site.state, site.tokens.epoch);
        self.workers.take_if(|workers| workers.state != state);
        let workers = self.workers.get_or_insert_with(|| {
            let (first, second) = (standby.clone(), standby.clone());
            let contact = cx.spawn_worker(move || first.clone().keep_contact(site).boxed());
            Workers {
                state,
                started: Instant::now(),
                _tasks: [contact, cx.spawn_worker(move || second.clone().work(site).boxed())],
            }
        });
        if site.state.role == SiteRole::Candidate && workers.started.elapsed() >= SWITCH_TIMEOUT {
            standby.change([StandbyChange::Role(None, RoleEvent::Timeout)]).await?;
        }
        Ok(if site.pairing == Pairing::Paired { Step::Delegated } else { Step::Idle })
    }

    async fn wait(&mut self) {
        match &self.workers {
            Some(Workers { state: (Pairing::Paired, ..), .. }) => sleep(ROLE_INTERVAL).await,
            _ => self.standby.deps.client.idle().sleep(POLL_INTERVAL).await,
        }
    }
}

impl Standby {
    /// Sends `Hello` periodically. Both sites do, so that they learn of role changes even if only one of them can connect.
    async fn keep_contact(self: Arc<Self>, site: Site) {
        if site.pairing != Pairing::Paired {
            return;
        }
        loop {
            let result = self.call(&Request::Hello).await.map(drop);
            let is_close = self
                .link(&self.deps.client.read_stale())
                .is_ok_and(|link| Duration::from_millis(link.header.lag_ms) <= CLOSE_LAG);
            if !is_close {
                self.report(result).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn work(self: Arc<Self>, site: Site) {
        if site.state.role.receives() {
            let mut follower = Follower::new(self.clone(), site);
            loop {
                let started = Instant::now();
                self.report(follower.pass().await).await;
                sleep_until(started + follower.interval()).await;
            }
        }
        self.parts.lock().clear();
        while let Err(error) = self.undo_rounds().await {
            self.report(Err(error)).await;
            sleep(POLL_INTERVAL).await;
        }
        if site.pairing != Pairing::Paired {
            loop {
                self.report(self.untrack_buckets().await).await;
                self.deps.client.idle().sleep(CLOSE_LAG).await;
            }
        }
    }

    async fn untrack_buckets(&self) -> Result<()> {
        let mut histories = HistoryRow::all(&self.deps.client.read_stale())?;
        histories.retain(|(_, history)| history.may_untrack());
        self.change(Vec::from_iter(histories.into_iter().map(|(id, _)| StandbyChange::Untrack(id)))).await
    }

    async fn report(&self, result: Result<()>) {
        if let Err(problem) = result
            && let Err(error) = self.report_problem(&problem.to_string()).await
        {
            tracing::warn!(%problem, %error, "cannot record a problem of the standby site");
        }
    }
}
