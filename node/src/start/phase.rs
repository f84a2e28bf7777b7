//! The phase that a starting node is in. It is printed, shown to clients that connect early, and used for diagnostics without a
//! quorum.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::node::halted_remedy;
use cairn_core::lock::Mutex;
use cairn_core::{Clock, Drives, LogIndex, NodeId};
use cairn_iam::SecretCipher;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use crate::drives::local::LocalDrives;
use crate::metadata_store::MetadataStore;
use crate::peers::view::ClusterView;
use crate::status::raft::snapshot_transfer;
use crate::terminal;

/// How often the phase is checked for a message.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A phase is reported when it has been seen this many times in a row, and again after every [`REPEAT_CHECKS`].
const SLOW_CHECKS: u32 = 2;
const REPEAT_CHECKS: u32 = 60;

/// The progress of a snapshot transfer is reported after every this many checks.
const PROGRESS_CHECKS: u32 = 10;

/// Closing the log must not hold up a shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The phase of one start. It holds the node's log and drives open, so it must be dropped when the start ends.
#[derive(Debug, Default)]
pub struct Startup {
    phase: Mutex<Phase>,
    changed: Notify,
    /// Receives the message of each phase.
    report: Option<fn(&str)>,
}

#[derive(Debug, Clone, Default)]
pub enum Phase {
    /// The node opens its own drives and log.
    #[default]
    Opening,
    /// The node waits for its peers, to learn whether there is a cluster.
    Peers,
    /// The node waits for a member id, which only a cluster with a quorum can assign.
    Admission,
    /// The node waits for a leader, and for the entries that it has missed.
    Quorum(Arc<StartingNode>),
    /// The node applies `--apply` and `--default-buckets`.
    Setup,
    /// The node waits for an operator, because its metadata has diverged.
    Diverged,
    /// The node waits for an operator, because applying this entry panics.
    Halted { node: NodeId, index: LogIndex },
}

/// A node whose log is open and that does not serve yet.
pub struct StartingNode {
    pub(crate) store: MetadataStore,
    pub cluster_view: ClusterView,
    /// The drives that it has connected to so far.
    pub drives: Arc<Drives>,
    pub local_drives: Arc<LocalDrives>,
    pub secret_cipher: SecretCipher,
    pub clock: Arc<dyn Clock>,
}

cairn_core::opaque_debug!(StartingNode);

impl Phase {
    /// Describes the phase. Unauthenticated clients see this text, so it names no node and no path.
    pub fn message(&self) -> Cow<'static, str> {
        Cow::Borrowed(match self {
            Self::Halted { index: LogIndex(index), .. } => {
                let remedy = halted_remedy(*index);
                return format!("This node has halted, because applying log entry {index} panicked. {remedy}.").into();
            }
            Self::Opening => "This node is starting: it is opening its drives and replaying its log.",
            Self::Peers => {
                "This node is new: it waits until one of its peers belongs to a cluster, or all of them have started."
            }
            Self::Admission => {
                "This node waits for the cluster to admit it, which is normal if it is new. Otherwise it is starting without a usable \
                 log: first check whether one of its drives is missing or unmounted. Admission needs a quorum of the existing \
                 voters: if most of them have lost their drives, waiting does not help. See `cairn recover --help`."
            }
            Self::Diverged => {
                "This node has diverged: its metadata differs from that of the other nodes, so it serves no requests. Run `cairn \
                 status` on another node, and see `cairn recover rejoin --help`."
            }
            Self::Setup => "This node is starting: it is setting up buckets and users.",
            Self::Quorum(_) => "This node is starting: it has no quorum yet, or is catching up. Run `cairn status`.",
        })
    }
}

impl Startup {
    pub fn reporting_to(report: fn(&str)) -> Self {
        Self { report: Some(report), ..Self::default() }
    }

    fn report(&self, phase: &Phase) {
        if let Some(report) = self.report {
            report(&phase.message());
        }
    }

    pub fn phase(&self) -> Phase {
        self.phase.lock().clone()
    }

    pub fn enter(&self, phase: Phase) {
        self.report(&phase);
        *self.phase.lock() = phase;
        self.changed.notify_waiters();
    }

    /// Closes the log of a start that was interrupted while it waited for a quorum. A clean close records how far the member has
    /// applied the log.
    pub async fn close_log(&self) {
        let Phase::Quorum(starting) = self.phase() else { return };
        let stopped = tokio::time::timeout(CLOSE_TIMEOUT, starting.store.clone().stop()).await;
        if let Err(error) = stopped.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(error = format!("{error:#}"), "cannot close the log; this stop counts as a crash");
        }
    }

    /// Completes with the node's id when it has halted.
    pub async fn halted(&self) -> NodeId {
        loop {
            let changed = self.changed.notified();
            if let Phase::Halted { node, .. } = self.phase() {
                return node;
            }
            changed.await;
        }
    }

    /// Prints each phase that takes long, until the handle is dropped. This runs in a task of its own, because opening the drives
    /// blocks the caller.
    pub fn print_slow_phases(self: Arc<Self>) -> AbortOnDropHandle<()> {
        self.report(&self.phase());
        AbortOnDropHandle::new(tokio::spawn(async move {
            let mut previous = Cow::default();
            let mut checks = 0;
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                // Skip `Phase::Peers`, in which the node already prints which peers are missing.
                let phase = self.phase();
                let message = if matches!(phase, Phase::Peers) { continue } else { phase.message() };
                checks = if message == previous { (checks + 1) % REPEAT_CHECKS } else { 1 };
                previous = message;
                if checks == SLOW_CHECKS {
                    terminal::notice(&previous);
                }
                if let Phase::Quorum(starting) = &phase
                    && checks % PROGRESS_CHECKS == SLOW_CHECKS
                    && let Some(progress) = starting.store.node.incoming_snapshot().map(snapshot_transfer)
                {
                    terminal::notice(format_args!("receiving the metadata from the leader: {progress}"));
                }
            }
        }))
    }
}
