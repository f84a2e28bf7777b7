//! A subscriber of the workload's bucket. The nodes' own workers deliver the bucket's events to an unreliable webhook. It must
//! receive every change in order, or a gap event in place of the missing changes (invariant 26).

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Mutex;
use std::time::Duration;

use cairn_core::clock::SystemClock;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{BucketId, BucketName, VersionId};
use cairn_events::{TargetError, TargetSettings, Targets, WebhookSink};
use cairn_metadata::View;
use cairn_metadata::query::{self, Pending};
use cairn_state_machine::operation::{HistoryChange, TargetChange};
use cairn_state_machine::rows::change::ChangeRow;
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use cairn_state_machine::rows::consumer::ConsumerRow;
use cairn_state_machine::rows::history::{HistoryRow, bucket_prefix};
use cairn_state_machine::rows::notification::{EVENT_NAMES, NotificationRule};
use cairn_state_machine::rows::target::{TargetKind, TargetRow};
use cairn_state_machine::rows::topology::NodeRow;
use cairn_state_machine::{Operation, Row, RowError, Table};
use futures::future::BoxFuture;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use super::machine::{CLUSTER_SECRET, Machine};
use super::trace::Trace;
use super::workload::{BUCKET, REQUEST_TIMEOUT};
use crate::coverage;

const PAUSE: Duration = Duration::from_secs(1);
const TARGET: &str = "hook";

/// Delays requests, and loses some of them or their responses.
#[derive(Debug)]
pub struct Webhook(Mutex<WebhookState>);

#[derive(Debug)]
struct WebhookState {
    rng: StdRng,
    /// In half of the simulations, the webhook is down until undelivered changes expire (a gap) or the faults end.
    is_down: bool,
    /// The feed position of each event in order of arrival, and whether that position is the end of a gap.
    received: Vec<(VersionId, bool)>,
    records: Vec<serde_json::Value>,
}

impl Webhook {
    pub fn new(seed: u64) -> Self {
        let state = WebhookState {
            rng: StdRng::seed_from_u64(seed),
            is_down: false,
            received: Vec::new(),
            records: Vec::new(),
        };
        Self(Mutex::new(state))
    }

    pub fn events_of(&self, bucket: &str) -> Vec<serde_json::Value> {
        self.0.lock().unwrap().records.iter().filter(|it| it["s3"]["bucket"]["name"] == bucket).cloned().collect()
    }
}

impl WebhookSink for Webhook {
    fn post(&self, document: String) -> BoxFuture<'_, Result<(), TargetError>> {
        Box::pin(async move {
            let (delay, fate) = self.0.lock().unwrap().rng.random::<(u8, u8)>();
            sleep(Duration::from_millis(delay.into())).await;
            let mut state = self.0.lock().unwrap();
            if fate < 20 || state.is_down {
                return Err(TargetError::Unavailable("the request was lost".into()));
            }
            let document: serde_json::Value = serde_json::from_str(&document).unwrap();
            for record in document["Records"].as_array().unwrap() {
                let position = record["s3"]["object"]["sequencer"].as_str().unwrap().to_lowercase().parse().unwrap();
                state.records.push(record.clone());
                state.received.push((position, record["eventName"] == "cairn:Gap"));
            }
            coverage::operation("deliver events", if fate < 40 { "unknown" } else { "ok" });
            if fate < 40 { Err(TargetError::Unavailable("the response was lost".into())) } else { Ok(()) }
        })
    }
}

pub struct Subscriber<'w> {
    webhook: &'w Webhook,
    rng: StdRng,
    /// The changes since the subscription that were seen in some view.
    changes: BTreeSet<VersionId>,
}

impl<'w> Subscriber<'w> {
    pub fn new(webhook: &'w Webhook, seed: u64) -> Self {
        webhook.0.lock().unwrap().is_down = seed % 2 == 1;
        Self { webhook, rng: StdRng::seed_from_u64(seed), changes: BTreeSet::new() }
    }

    pub async fn run(&mut self, machines: &[Rc<Machine>], until: &Cell<Option<Instant>>) {
        while until.get().is_none_or(|until| Instant::now() < until) {
            sleep(PAUSE).await;
            self.webhook.0.lock().unwrap().is_down &= until.get().is_none();
            let Some(running) = machines.choose(&mut self.rng).unwrap().running() else { continue };
            let operations = match self.plan(&running.log.read_stale()) {
                Ok(operations) if !operations.is_empty() => operations,
                // The disk may have an injected error.
                Ok(_) | Err(RowError::Storage(_) | RowError::Busy(_)) => continue,
                Err(error) => panic!("cannot read the consumer: {error:?}"),
            };
            // Ignore the proposal's result: the next iteration reads the outcome from the rows.
            tokio::select! {
                biased;
                () = running.power.wait_until_off() => {}
                _ = timeout(REQUEST_TIMEOUT, Box::pin(running.log.propose(operations))) => {}
            }
        }
    }

    fn plan(&mut self, view: &View) -> Result<Vec<Operation>, RowError> {
        let Some(bucket) = bucket_id(view)? else { return Ok(Vec::new()) };
        let Some(consumer) = ConsumerRow::get(view, &(bucket, TARGET.into()))? else {
            // Subscribe only after the history client has enabled the bucket's history.
            return Ok(HistoryRow::get(view, &bucket)?.map(|_| subscribe(bucket)).unwrap_or_default());
        };
        self.observe(view, bucket, &consumer)?;
        let (mut operations, in_gap) = (Vec::new(), query::lag(view, (bucket, &consumer), 0)?.in_gap);
        let mut webhook = self.webhook.0.lock().unwrap();
        webhook.is_down &= !in_gap;
        if !webhook.is_down {
            // Replacing the target restarts its worker, so that the run does not wait for a long backoff.
            let original = TargetRow::get(view, &TARGET.into())?
                .filter(|row| row.changed <= consumer.created.index && consumer.error.is_some());
            operations
                .extend(original.map(|it| Operation::Target(TARGET.into(), TargetChange::Replace(it.changed, it))));
        } else {
            // Force a gap: in one proposal, report the metadata as full, turn the feed's retention off and run an expiry. Only
            // the changes within the short history window remain.
            let feed = HistoryRow::get(view, &bucket)?.and_then(|history| history.feed);
            let changes = [
                HistoryChange::SetFeed(None),
                HistoryChange::Expire { low_on_space: false },
                HistoryChange::SetFeed(feed),
            ];
            let trim = changes.map(|change| Operation::History(bucket, change));
            NodeRow::scan(view, &[Table::Node as u8], |node, _| {
                operations =
                    [&[Operation::ReportFull(node, true)], &trim[..], &[Operation::ReportFull(node, false)]].concat();
                ControlFlow::Break(())
            })?;
        }
        Ok(operations)
    }

    fn observe(&mut self, view: &View, bucket: BucketId, consumer: &ConsumerRow) -> Result<(), RowError> {
        ChangeRow::scan(view, &bucket_prefix(Table::Change, bucket), |(_, position), _| {
            self.changes.extend((position > consumer.created).then_some(position));
            ControlFlow::Continue(())
        })
    }

    /// After the faults, waits until everything is delivered, checks it, and ends the subscription.
    pub async fn finish(&mut self, machine: &Machine, trace: &Trace) {
        loop {
            let log = machine.wait_until_running().await.log;
            if let Ok(view) = log.read().await {
                let id = bucket_id(&view).unwrap().unwrap();
                let Some(consumer) = ConsumerRow::get(&view, &(id, TARGET.into())).unwrap() else { return };
                self.observe(&view, id, &consumer).unwrap();
                if query::pending(&view, (id, TARGET, &consumer), consumer.cursor, 1).unwrap() == Pending::Idle {
                    drop(view);
                    self.check(&consumer, trace);
                    let remove = Operation::RemoveBucketConfig { id, kind: ConfigKind::Notification };
                    if log.propose(vec![remove]).await.is_ok() {
                        return;
                    }
                }
            }
            sleep(PAUSE / 4).await;
        }
    }

    fn check(&self, consumer: &ConsumerRow, trace: &Trace) {
        let received = &self.webhook.0.lock().unwrap().received;
        let mut due = self.changes.clone();
        due.extend(received.iter().filter(|(_, is_gap)| !is_gap).map(|(position, _)| *position));
        let all = due.len();
        for (position, is_gap) in received {
            if *is_gap {
                due.retain(|change| change > position);
            } else if due.contains(position) {
                assert_eq!(due.pop_first(), Some(*position), "invariant 26: an event overtook an earlier one");
            }
        }
        assert!(due.is_empty(), "invariant 26: {due:?} were neither delivered nor in a gap");
        trace.note(&format!("notifications: {all} changes, {} arrivals, {} gaps", received.len(), consumer.gaps));
    }
}

fn bucket_id(view: &View) -> Result<Option<BucketId>, RowError> {
    Ok(query::bucket_by_name(view, &BucketName::new(BUCKET).unwrap())?.map(|(id, _)| id))
}

pub fn subscribe(id: BucketId) -> Vec<Operation> {
    let (url, secret) = ("http://hook.invalid/".into(), Some("a signing key that is long enough".into()));
    let settings = TargetSettings { url, secret, batch_size: Some(16), ..TargetSettings::default() };
    let targets = Targets::new(&CLUSTER_SECRET, SystemClock::start(), SeededEntropy::new(0));
    let (address, encrypted) = targets.encrypt(TARGET, TargetKind::Webhook, &settings).unwrap();
    let events = EVENT_NAMES.map(Into::into).into();
    let rule = NotificationRule { target: TARGET.into(), events, ..NotificationRule::default() };
    vec![
        Operation::Target(TARGET.into(), TargetChange::Add(TargetRow::new(TargetKind::Webhook, address, encrypted))),
        Operation::PutBucketConfig { id, config: BucketConfig::Notification(vec![rule]) },
    ]
}
