//! Watches the problems and the security events, and sends messages and heartbeats (`docs/design/administration.md#the-verdict-and-alerts`).
//!
//! ```text
//! each check: update the delays -> exchange what was sent with the other members -> decide -> send, if no lower node does -> save
//! ```
//!
//! Nothing here writes to the operation log, so alerts work without a quorum and on full disks. A message is recorded only after
//! its delivery, so a crash in between causes it to be sent again.

mod decide;
mod security;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::Empty;
use cairn_admin_api::api::alert::{Alert, AlertFormat};
use cairn_admin_api::api::problem::{Problem, ProblemKind, Severity};
use cairn_admin_api::format::safety;
use cairn_backup::store::StoreContext;
use cairn_core::lock::Mutex;
use cairn_core::{ClusterId, NodeId};
use cairn_events::{TargetError, TargetSettings, Targets};
use cairn_jobs::Runner;
use cairn_journal::FileSystem;
use cairn_metadata::principal;
use cairn_state_machine::Row as _;
use cairn_state_machine::rows::alert::AlertSettingsRow;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::standby::Site;
use cairn_state_machine::rows::trail::SecurityEventsRow;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{MissedTickBehavior, timeout};

use self::decide::{Checks, Event, Sent, Symptom};
use crate::api_error::Result;
use crate::config::checksum;
use crate::environment::Environment;
use crate::peers::forward;
use crate::peers::rpc::ALERT_STATE;
use crate::status::delays::Delays;
use crate::status::growth::Growth;
use crate::status::{StatusService, backup, quorum};

/// The time between two checks of the verdict. The backup's interval is used instead if that is shorter.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The number of checks between two heartbeats, and between two attempts to deliver a message.
const CHECKS_PER_CALL: u64 = 6;

/// If only the measured delays of protections have grown, the state is saved once in this many checks, to limit writes.
const CHECKS_PER_SAVE: u64 = 30;

/// If no alert is configured, the cluster's status is still collected once in this many checks, to track overdue scrubs
/// and the growth of the data.
const CHECKS_PER_SURVEY: u64 = 360;

const STATUS_TIMEOUT: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Keeps a message below the limits of ntfy and chat servers.
const LINES_MAX: usize = 6;

/// What an alert sends. It omits the details of the problems, which may quote object keys.
#[derive(Debug)]
struct Message {
    severity: Severity,
    text: String,
    /// For the format `json`.
    problems: Vec<serde_json::Value>,
}

impl Message {
    fn plain(severity: Severity, text: String) -> Self {
        Self { severity, text, problems: Vec::new() }
    }

    /// `problems` are ranked, worst first.
    fn about(headline: &str, problems: &[Problem]) -> Self {
        let severity = problems.first().map_or(Severity::Note, |worst| worst.severity);
        let mut result = Self::plain(severity, headline.to_owned());
        for Problem { name, severity, subject, message, .. } in problems.iter().take(LINES_MAX) {
            result.text += &format!("\n- {message} [{name}]");
            result.problems.push(json!({ "name": name, "severity": severity, "subject": subject, "message": message }));
        }
        if problems.len() > LINES_MAX {
            result.text += &format!("\n- and {} more", problems.len() - LINES_MAX);
        }
        result
    }
}

/// The destination of an alert. The alert settings row stores it as encrypted JSON.
#[derive(Debug, Serialize, Deserialize)]
pub struct Receiver {
    pub format: AlertFormat,
    pub webhook: TargetSettings,
    /// The number of security events from before the alert was added, which it is not sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_events: Option<u64>,
}

/// A node's reply to [`ALERT_STATE`]. Both maps are keyed by the name of the alert.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Deliveries {
    sent: BTreeMap<String, Sent>,
    /// Why this node's last delivery of an alert failed. While it is set, the node with the next higher id also tries to deliver.
    errors: BTreeMap<String, String>,
}

/// The alert state that is saved in the state directory. If it is lost, the delays of protections and the growth of the data
/// are measured from zero again, and a message may be repeated.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Saved {
    sent: BTreeMap<String, Sent>,
    delays: Delays,
    #[serde(default)]
    growth: Growth,
}

#[derive(Debug)]
pub struct Monitor {
    pub status: Arc<StatusService>,
    pub targets: Arc<Targets>,
    cluster: ClusterId,
    deliveries: Mutex<Deliveries>,
    files: Arc<dyn FileSystem>,
    threads: StoreContext,
    path: Option<PathBuf>,
}

/// Identifies a receiver by the last bytes of its encrypted settings. They are part of the authentication tag, so an alert that is
/// removed and added again under the same name starts with an empty record.
fn receiver_id(encrypted: &[u8]) -> u64 {
    encrypted.last_chunk().copied().map_or(0, u64::from_le_bytes)
}

impl Monitor {
    pub fn new(
        env: &Environment,
        cluster: ClusterId,
        node: NodeId,
        status: Arc<StatusService>,
        targets: Arc<Targets>,
    ) -> Self {
        // The file name includes the node, because several nodes can share a state directory.
        let path = env.state_dir.as_ref().map(|dir| dir.join(format!("alerts-{node}.json")));
        let Saved { sent, delays, growth } =
            match path.as_ref().map(|path| checksum::read(&*env.files, path, FILE_BYTES_MAX)) {
                Some(Ok(saved)) => saved,
                Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(?path, %error, "ignoring the saved state of the alerts");
                    Saved::default()
                }
                _ => Saved::default(),
            };
        *status.delays.lock() = delays;
        *status.growth.lock() = growth;
        let deliveries = Mutex::new(Deliveries { sent, errors: BTreeMap::new() });
        Self { status, targets, cluster, deliveries, files: env.files.clone(), threads: env.backup_context(), path }
    }

    pub fn start(self: &Arc<Self>) -> Runner {
        let runner = Runner::default();
        runner.spawn_helper("alerts", (self.clone(), runner.stop_token()), |(monitor, stop)| async move {
            let mut saved = monitor.to_save();
            stop.run_until_cancelled(monitor.run(&mut saved)).await;
            monitor.save(&mut saved, true).await;
        });
        runner
    }

    pub fn deliveries(&self) -> Deliveries {
        self.deliveries.lock().clone()
    }

    async fn run(&self, saved: &mut Saved) {
        let mut checks = Checks::default();
        let mut ticks = tokio::time::interval(CHECK_INTERVAL.min(self.status.backup_interval));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for number in 1..u64::MAX {
            ticks.tick().await;
            if let Err(error) = Box::pin(self.check(number, &mut checks)).await {
                tracing::warn!(%error, "cannot check the protections");
            }
            self.save(saved, number.is_multiple_of(CHECKS_PER_SAVE)).await;
        }
    }

    async fn check(&self, number: u64, checks: &mut Checks) -> Result<()> {
        let status = &self.status;
        let rows = status.client.read_stale().into_rows_only();
        let settings = AlertSettingsRow::read(&rows)?;
        if settings.alerts.is_empty() || RecoveryRow::is_drill(&rows)? {
            *self.deliveries.lock() = Deliveries::default();
            self.describe(&settings);
            status.check_copies(&rows, &mut backup::read(&rows, &status.node, status.clock.wall())?.backups)?;
            // A standby refreshes its status at every check, because it reports to the primary whether its data is readable.
            let is_standby = Site::read(&rows)?.is_some_and(|site| site.state.role.receives());
            drop(rows);
            return if is_standby || number.is_multiple_of(CHECKS_PER_SURVEY) {
                status.cluster().await.map(drop)
            } else {
                Ok(())
            };
        }
        let events = SecurityEventsRow::get(&rows, &())?.unwrap_or_default();
        drop(rows);
        let (symptoms, message) = self.observe().await;
        checks.record(symptoms);
        let lower = self.exchange(&settings).await;
        let is_call_due = number.is_multiple_of(CHECKS_PER_CALL);
        let deliveries = settings.alerts.iter().map(|(name, encrypted)| {
            let is_sender = lower.iter().all(|other| other.errors.contains_key(name));
            self.deliver(name, encrypted, is_sender.then_some(&*checks), (&message, &events), is_call_due)
        });
        join_all(deliveries).await;
        self.describe(&settings);
        Ok(())
    }

    /// Returns what identifies the current problems, and a message about them.
    async fn observe(&self) -> (BTreeSet<Symptom>, Message) {
        let unreadable = || {
            let problem = Problem::new(ProblemKind::NoQuorum, Severity::Critical, "the metadata cannot be read", "");
            ([Symptom::Unavailable].into(), Message::about("UNAVAILABLE", &[problem]))
        };
        match quorum::report_if_lost(&self.status).await {
            Some(Ok(report)) => return ([Symptom::Unavailable].into(), Message::about("NO QUORUM", &report.problems)),
            Some(Err(_)) => return unreadable(),
            None => {}
        }
        let Ok(Ok(status)) = timeout(STATUS_TIMEOUT, self.status.cluster()).await else { return unreadable() };
        let mut problems = status.problems();
        problems.retain(|problem| problem.severity.needs_attention());
        (decide::symptoms(status.verdict().level, &problems), Message::about(&safety::headline(&status), &problems))
    }

    /// Asks the other members what they have sent, and merges that into this node's state. Returns the replies of the members
    /// with lower node ids, which take precedence as senders.
    async fn exchange(&self, settings: &AlertSettingsRow) -> Vec<Deliveries> {
        let mut lower = Vec::new();
        if let Some(cluster) = &self.status.cluster_view {
            let others = self
                .status
                .node
                .status()
                .members
                .into_iter()
                .map(|member| member.node)
                .filter(|node| *node != cluster.local.node);
            let ask = |node| async move {
                Some((
                    node,
                    forward::call::<Deliveries>(&cluster.pool, node, ALERT_STATE, &Empty {}, CALL_TIMEOUT)
                        .await
                        .ok()?,
                ))
            };
            for (node, reply) in join_all(others.map(ask)).await.into_iter().flatten() {
                let mut own = self.deliveries.lock();
                for (name, sent) in &reply.sent {
                    if Some(sent) > own.sent.get(name) {
                        own.sent.insert(name.clone(), sent.clone());
                        own.errors.remove(name);
                    }
                }
                lower.extend((node < cluster.local.node).then_some(reply));
            }
        }
        let mut own = self.deliveries.lock();
        own.sent.retain(|name, _| settings.alerts.contains_key(name));
        own.errors.retain(|name, _| settings.alerts.contains_key(name));
        lower
    }

    /// Sends one alert's message or heartbeat if it is due. `checks` is `None` if another node is responsible for sending.
    async fn deliver(
        &self,
        name: &str,
        encrypted: &[u8],
        checks: Option<&Checks>,
        (message, events): (&Message, &SecurityEventsRow),
        is_call_due: bool,
    ) {
        let Some(checks) = checks else { return self.record(name, Ok(())) };
        let receiver: Receiver = match self.targets.decrypt_alert(name, encrypted) {
            Ok(receiver) => receiver,
            Err(error) => return self.record(name, Err(error)),
        };
        if receiver.format == AlertFormat::Heartbeat {
            if is_call_due && checks.is_well() {
                self.record(name, self.targets.send_alert(&receiver.webhook, None).await);
            }
            return;
        }
        let Deliveries { mut sent, errors } = self.deliveries();
        let mut before = sent.remove(name).unwrap_or_default().to(receiver_id(encrypted));
        let try_send = async |event, message: &Message| {
            if errors.contains_key(name) && !is_call_due {
                return false;
            }
            let result = self.send(&receiver, event, message).await;
            self.record(name, result.clone());
            result.is_ok()
        };
        if let Some((text, last)) = security::pending(events, receiver.earlier_events.unwrap_or(0), before.last_event)
            && try_send(Event::Security, &Message::plain(Severity::Warning, text)).await
        {
            before = before.with_last_event(last);
            self.deliveries.lock().sent.insert(name.to_owned(), before.clone());
        }
        let (event, after) = checks.decide(&before, self.status.clock.wall().0);
        if let Some(event) = event
            && !try_send(event, message).await
        {
            return;
        }
        if after != before {
            self.deliveries.lock().sent.insert(name.to_owned(), after);
        }
    }

    /// Sends an alert that is about to be removed a message about that, with the security events that it has not been sent yet.
    /// Otherwise a thief could remove the alerts before the next check. A heartbeat needs no message, because its end is one.
    pub async fn announce_removal(
        &self,
        name: &str,
        encrypted: &[u8],
        events: &SecurityEventsRow,
    ) -> Result<(), TargetError> {
        let receiver: Receiver = self.targets.decrypt_alert(name, encrypted)?;
        if receiver.format == AlertFormat::Heartbeat {
            return Ok(());
        }
        let sent = self.deliveries().sent.remove(name).unwrap_or_default().to(receiver_id(encrypted));
        let pending = security::pending(events, receiver.earlier_events.unwrap_or(0), sent.last_event);
        let removal = security::removal(name, principal::current(), self.status.clock.wall());
        let text = pending.map(|(text, _)| text).unwrap_or_default() + &removal;
        self.send(&receiver, Event::Security, &Message::plain(Severity::Warning, text)).await
    }

    /// Notes the result of an attempt to reach a receiver.
    pub fn record(&self, name: &str, result: Result<(), TargetError>) {
        let errors = &mut self.deliveries.lock().errors;
        let Err(error) = result else { return drop(errors.remove(name)) };
        if errors.insert(name.to_owned(), error.to_string()).is_none() {
            tracing::warn!(alert = name, %error, "cannot reach the receiver of an alert");
        }
    }

    /// Lists the alerts, and publishes that list for the status.
    pub fn describe(&self, settings: &AlertSettingsRow) -> Vec<Alert> {
        let mut errors = self.deliveries().errors;
        let alerts = Vec::from_iter(settings.alerts.iter().map(|(name, encrypted)| Alert {
            name: name.clone(),
            format: self.targets.decrypt_alert(name, encrypted).ok().map(|receiver: Receiver| receiver.format),
            error: errors.remove(name),
        }));
        self.status.alerts.lock().clone_from(&alerts);
        alerts
    }

    pub async fn test(&self, receiver: &Receiver) -> Result<(), TargetError> {
        let message = Message::plain(Severity::Note, "This is a test. Alerts will arrive here.".to_owned());
        self.send(receiver, Event::Test, &message).await
    }

    async fn send(&self, receiver: &Receiver, event: Event, message: &Message) -> Result<(), TargetError> {
        let Message { severity, text, problems } = message;
        let host = cairn_platform::network::host_name();
        let text = match event {
            Event::Problem => format!("Cairn on {host} ({severity}): {text}\n`cairn status` says what to do."),
            Event::Reminder => {
                format!("Cairn on {host} has not recovered ({severity}): {text}\n`cairn status` says what to do.")
            }
            Event::Recovery => format!("Cairn on {host} has recovered: {text}"),
            Event::Security => format!(
                "Cairn on {host}: a change affects its protection.{text}\nIf that was not intended, see `cairn log tail --audit --since 1d`."
            ),
            Event::Test => format!("Cairn on {host}: {text}"),
        };
        let body = match receiver.format {
            AlertFormat::Json => {
                let document = json!({ "event": event, "cluster": self.cluster.to_string(), "host": host, "severity": severity, "text": text, "problems": problems });
                Some(("application/json", document.to_string()))
            }
            AlertFormat::Slack => Some(("application/json", json!({ "text": text }).to_string())),
            AlertFormat::Ntfy => Some(("text/plain; charset=utf-8", text)),
            AlertFormat::Heartbeat => None,
        };
        self.targets.send_alert(&receiver.webhook, body).await
    }

    fn to_save(&self) -> Saved {
        let delays = self.status.delays.lock().notable();
        Saved { sent: self.deliveries().sent, delays, growth: self.status.growth.lock().clone() }
    }

    /// Saves the state only if it has changed, so a healthy server writes it once a day. If only measurements have changed,
    /// it saves only when `is_due`.
    async fn save(&self, saved: &mut Saved, is_due: bool) {
        let current = self.to_save();
        let is_urgent = current.sent != saved.sent || current.delays.count() != saved.delays.count();
        let Some(path) = self.path.as_ref().filter(|_| current != *saved && (is_due || is_urgent)) else { return };
        let (files, target, text) = (self.files.clone(), path.clone(), checksum::encode(&current));
        let write = self
            .threads
            .run_blocking(path, move || Ok(text.and_then(|text| checksum::replace(&*files, &target, text))));
        match timeout(CALL_TIMEOUT, write).await {
            Ok(Ok(Ok(()))) => *saved = current,
            failure => tracing::warn!(?path, ?failure, "cannot save the state of the alerts"),
        }
    }
}
