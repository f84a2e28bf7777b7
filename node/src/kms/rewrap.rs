//! Moves data keys from one master key to another, in a background task of the node that received the request.
//!
//! ```text
//! every gateway unwraps a test key -> count in one view -> none left? -> yes: report
//!                                          ^                  | no
//!                                          +-- rewrap each by compare-and-set
//! ```
//! A pass reads a new view at each step, so that it does not delay garbage collection. It can therefore miss a key that a delete
//! or a copy moves behind it; the next count finds that key. The rows are the only state, so a new run resumes an interrupted one.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::WAIT_SECONDS_MAX;
use cairn_admin_api::api::kms::{PlanRewrapRequest, Rewrap, RewrapPlan, RewrapRequest, StartRewrapRequest};
use cairn_core::lock::{Mutex, MutexGuard};
use cairn_core::request::RequestScope;
use cairn_jobs::{OnDemand, catalog};
use cairn_metadata::trail::quote;
use cairn_objects::ObjectError;
use cairn_objects::encryption::key_service::KeyServiceError;
use cairn_objects::encryption::rewrap::{KeyScan, MasterKeyId};
use cairn_objects::encryption::{EncryptionError, EncryptionMode};
use cairn_state_machine::{Operation, Outcome, Rejection};
use tokio::sync::watch;

use super::{Kms, NodeRequest, usage};
use crate::api_error::{Result, conflict, invalid, not_found, unavailable};
use crate::trail::record_request;

/// Bounds the passes, because clients that keep writing with the old key would otherwise keep a rewrap running forever.
const PASSES_MAX: usize = 3;

/// Keeps a proposal below 512 KiB.
const PROPOSAL_KEYS_MAX: usize = 128;

/// The running or latest rewrap of this process.
#[derive(Default)]
pub(super) struct LatestRewrap(Mutex<Option<OnDemand<Rewrap>>>);

impl LatestRewrap {
    fn lock(&self) -> MutexGuard<'_, Option<OnDemand<Rewrap>>> {
        self.0.lock()
    }

    pub(super) fn progress(&self) -> Option<Rewrap> {
        self.lock().as_ref().map(OnDemand::poll)
    }

    pub(super) async fn stop(&self) {
        let handle = self.lock().clone();
        if let Some(handle) = handle {
            handle.stop();
            handle.wait(Duration::from_secs(1)).await;
        }
    }
}

pub async fn plan(kms: Arc<Kms>, PlanRewrapRequest { from, to }: PlanRewrapRequest) -> Result<RewrapPlan> {
    Rotation::verify(kms, from, to).await?.plan().await
}

pub async fn start(kms: Arc<Kms>, request: StartRewrapRequest) -> Result<Rewrap> {
    let StartRewrapRequest { from, to, keys_per_second } = request;
    let rotation = Rotation::verify(kms.clone(), from.clone(), to.clone()).await?;
    record_request(
        &kms.nodes.client,
        "StartRewrap",
        format!("a rewrap from master key {} to {}", quote(&from), quote(&to)),
    )
    .await;
    let mut latest = kms.rewrap.lock();
    if let Some(running) = latest.as_ref().map(OnDemand::poll).filter(|rewrap| !rewrap.is_finished()) {
        if running.from != from || running.to != to {
            let Rewrap { from, to, .. } = running;
            return Err(conflict(format_args!(
                "a rewrap from {from} to {to} is running: wait, or run `cairn kms stop`"
            )));
        }
        return Ok(running);
    }
    let handle = OnDemand::start(&kms.jobs, catalog::REWRAP, Rewrap { from, to, ..Rewrap::default() }, |sender| {
        RequestScope::detached().run(async move {
            let plan = rotation.run(keys_per_second, &sender).await;
            let Rewrap { from, to, rewrapped, .. } = sender.borrow().clone();
            tracing::info!(from, to, rewrapped, "the rewrap has ended");
            plan.map(|plan| sender.send_modify(|rewrap| rewrap.result = Some(plan)))
        })
    });
    Ok(latest.insert(handle).poll())
}

pub async fn get(kms: Arc<Kms>, RewrapRequest { wait }: RewrapRequest) -> Result<Rewrap> {
    let handle = kms.rewrap.lock().clone();
    let handle = handle.ok_or_else(|| not_found("no rewrap has run since this node started: start it again"))?;
    Ok(handle.wait(Duration::from_secs(wait.min(WAIT_SECONDS_MAX))).await)
}

/// A rotation to a key that every gateway has.
struct Rotation {
    kms: Arc<Kms>,
    from: String,
    to: MasterKeyId,
}

impl Rotation {
    async fn verify(kms: Arc<Kms>, from: String, to: String) -> Result<Self> {
        // An id with a prefix would match no row, and the old key would be reported as unused.
        if from.contains('/') || to.contains('/') {
            return Err(invalid("name the keys as `cairn kms status` shows them, without an alias or ARN prefix"));
        }
        let refused = |reason: String| {
            conflict(format_args!(
                "nothing was changed, because not every gateway can use master key {to}: {reason}. All nodes must be \
                 running, and `cairn kms reload` loads a key that was added to their key files"
            ))
        };
        kms.clear_cache();
        let mode = EncryptionMode::Named(Some(to.clone()));
        let test = kms.keys.generate(&mode).await.map_err(|error| refused(error.to_string()))?.encryption;
        let target = MasterKeyId::of(&test).expect("a master key wraps the test key");
        if from == to && target.version.is_none() {
            return Err(invalid(format_args!("{to} is in the key file and has no versions: name a different new key")));
        }
        // Refuse an unknown old key too: a misspelled name would be reported as unused. Ignore any other failure to generate a
        // data key, because the rewrap needs the old key only to decrypt.
        let old = kms.keys.generate(&EncryptionMode::Named(Some(from.clone()))).await;
        if let Err(
            EncryptionError::UnknownMasterKey(_)
            | EncryptionError::KeyService { source: KeyServiceError::NoKey(_), .. },
        ) = old
        {
            return Err(not_found(format_args!("this node has no master key named {from}: see `cairn kms status`")));
        }
        let verify = NodeRequest::Verify { master: to.clone(), wrapped_key: test.wrapped_key.to_vec() };
        for node in kms.broadcast(&verify).await?.nodes {
            if let Some(problem) = node.problem {
                return Err(refused(format!("node {}: {problem}", node.node)));
            }
        }
        Ok(Self { kms, from, to: target })
    }

    /// Finds everything that depends on the old key, in one view.
    async fn plan(&self) -> Result<RewrapPlan> {
        let mut plan = RewrapPlan { vault_version: self.to.version, ..RewrapPlan::default() };
        // A node or bucket whose default is the old key always uses its latest version. So defaults need no change if the
        // rotation is only between versions of one key.
        let changes_name = self.from != self.to.name;
        if changes_name {
            for node in self.kms.broadcast(&NodeRequest::Describe).await?.nodes {
                if let Some(problem) = node.problem {
                    return Err(unavailable(format_args!("node {}: {problem}", node.node)));
                }
                if node.default_key.as_ref() == Some(&self.from) {
                    plan.default_of_nodes.push(node.node);
                }
            }
        }
        let view = self.kms.nodes.client.read().await?.into_rows_only();
        for (master, counts) in usage::count(&view, &self.kms).await? {
            if master.is_replaced(&self.from, &self.to) {
                plan.versions += counts.versions;
                plan.uploads += counts.uploads;
            }
        }
        if changes_name {
            let from = self.from.clone();
            plan.default_of_buckets =
                tokio::task::spawn_blocking(move || usage::buckets_with_default(&view, &from)).await??;
        }
        plan.old_key_unused =
            plan.versions + plan.uploads == 0 && plan.default_of_nodes.is_empty() && plan.default_of_buckets.is_empty();
        Ok(plan)
    }

    async fn run(&self, rate: NonZeroU32, progress: &watch::Sender<Rewrap>) -> Result<RewrapPlan> {
        let mut passes = 0;
        loop {
            let plan = self.plan().await?;
            let remaining = plan.versions + plan.uploads;
            progress.send_modify(|rewrap| rewrap.remaining = Some(remaining));
            let unreadable = progress.borrow().unreadable;
            if remaining == 0 || remaining == unreadable || passes == PASSES_MAX {
                return Ok(plan);
            }
            progress.send_modify(|rewrap| rewrap.unreadable = 0);
            self.pass(rate, progress).await?;
            passes += 1;
        }
    }

    async fn pass(&self, rate: NonZeroU32, progress: &watch::Sender<Rewrap>) -> Result<()> {
        let Kms { keys, nodes, clock, .. } = &*self.kms;
        let mut scan = KeyScan::default();
        let mut operations = Vec::new();
        while !scan.is_finished() {
            for stored in usage::step(&mut scan, nodes.client.read_stale(), &**clock).await? {
                if !stored.master.is_replaced(&self.from, &self.to) {
                    continue;
                }
                match keys.rewrap(stored, &self.to.name).await {
                    Ok(operation) => operations.push(operation),
                    Err(ObjectError::NoMasterKey { .. }) => progress.send_modify(|rewrap| rewrap.unreadable += 1),
                    Err(error) => return Err(unavailable(error)),
                }
                if operations.len() == PROPOSAL_KEYS_MAX.min(rate.get() as usize) {
                    let pause = Duration::from_secs_f64(operations.len() as f64 / f64::from(rate.get()));
                    self.commit(std::mem::take(&mut operations), progress).await?;
                    tokio::time::sleep(pause).await;
                }
            }
        }
        if operations.is_empty() { Ok(()) } else { self.commit(operations, progress).await }
    }

    async fn commit(&self, operations: Vec<Operation>, progress: &watch::Sender<Rewrap>) -> Result<()> {
        let proposed = operations.len() as u64;
        let mut rewrapped = 0;
        for outcome in self.kms.nodes.client.propose(operations).await? {
            match outcome {
                // A client or another rewrap changed the row first. If the data key still exists, the next count finds it.
                Outcome::Rejected(
                    Rejection::Conflict | Rejection::NoSuchVersion | Rejection::NoSuchUpload | Rejection::NoSuchBucket,
                ) => {}
                Outcome::Rejected(rejection) => return Err(rejection.into()),
                _ => rewrapped += 1,
            }
        }
        progress.send_modify(|rewrap| {
            rewrap.rewrapped += rewrapped;
            rewrap.remaining = rewrap.remaining.map(|remaining| remaining.saturating_sub(proposed));
        });
        Ok(())
    }
}
