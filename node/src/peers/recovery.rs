//! What a running node contributes to a recovery on another node, and how it learns of the result. None of it needs a quorum.
//!
//! ```text
//! cairn recover   --survey-->    generation, position of the log, drives
//!                 --export-->    a checkpoint, the pieces of its runs, and the log
//!                 --consent-->   recorded on the drives: the node may adopt that generation
//! recovered node  --handshake--> recorded on the drives: the node's generation is superseded -> the node restarts
//! ```
//!
//! The repair leader also uses these exports, to fetch the base of a backup: a full copy of the rows.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_backup::{BackupConfig, BackupPeers};
use cairn_cluster::service::{Declined, Reply, Request, ServiceError};
use cairn_cluster::{Call, CallError, Class, Keyring, Method, Payload, Pool, ServiceId, Target};
use cairn_core::{ClusterId, DriveId, Drives, LogIndex, NodeId, watch};
use cairn_metadata::MetadataNode;
use cairn_metadata::export::{Base, CopyStatus, Entries, Export, MetadataSource, RunPiece, RunRef, SourceError};
use cairn_state_machine::rows::backup::BackupTarget;
use cairn_state_machine::{RowError, RowSource};
use cairn_storage_node::MemberRecord;
use futures::future::{BoxFuture, select_all};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use tokio_util::sync::CancellationToken;

use crate::drives::generation::RecordWriter;
use crate::drives::names::registered_nodes;
use crate::peers::raft_transport::RaftServer;
use crate::peers::rpc::{
    BACKUP_EXPORT, RECOVERY_CONSENT, RECOVERY_ENTRIES, RECOVERY_EXPORT, RECOVERY_PIECE, RECOVERY_SURVEY,
};

/// The size of a piece of a run, or of a page of entries.
pub const PAGE_BYTES: usize = 1 << 20;

/// Long enough to read one page, or to write the member records.
const TIMEOUT: Duration = Duration::from_secs(30);

/// An export keeps its runs on the drives, so it is dropped when it has not been used for this long.
const EXPORT_IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The member id of a metadata copy that can be exported but does not vote. No voter has this id, so it never counts toward a
/// quorum.
pub const NO_MEMBER: u64 = u64::MAX;

/// The log of a node that takes no part in Raft.
#[derive(Debug, Clone)]
pub enum InactiveLog {
    Absent,
    /// It is not known yet whether the log can be read.
    Opening,
    Readable(MetadataNode),
    /// The log has diverged. Only a recovery command that runs on this node may choose it.
    Withheld,
}

/// The cluster is in this newer generation. The node must restart, and then adopts the generation or exits.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the cluster was recovered, and is now in generation {0}")]
pub struct NewerGeneration(pub u64);

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NodeState {
    #[n(0)]
    pub cluster: ClusterId,
    #[n(1)]
    pub generation: u64,
    /// The newer generation that the node has consented to adopt, if any.
    #[n(2)]
    pub consent: Option<u64>,
    #[n(3)]
    pub log: LogState,
    #[n(4)]
    pub drives: Vec<DriveId>,
    /// The node addresses that are registered in the responding node's metadata.
    #[n(5)]
    pub addresses: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum LogState {
    /// The node is starting. Ask again.
    #[n(0)]
    Opening,
    #[n(1)]
    Open(#[n(0)] CopyStatus),
    #[n(2)]
    Unusable {
        #[n(0)]
        reason: String,
        #[n(1)]
        is_withheld: bool,
    },
}

impl LogState {
    pub async fn of(node: &MetadataNode) -> Self {
        match node.copy_status().await {
            Ok(copy) if copy.voters.is_empty() => Self::unusable("its log is empty".to_owned()),
            // A read-only sole voter begins its term with an entry that is only in memory. That entry cannot be copied, so report
            // the last stored index.
            Ok(copy) if node.read_only().is_some() => {
                let status = node.status();
                let stored = LogIndex(status.log.next_index.unwrap_or(0).saturating_sub(1)).max(status.run_index);
                Self::Open(CopyStatus { index: copy.index.min(stored), ..copy })
            }
            Ok(copy) => Self::Open(copy),
            Err(error) => Self::unusable(error.to_string()),
        }
    }

    pub fn unusable(reason: String) -> Self {
        Self::Unusable { reason, is_withheld: false }
    }

    /// Whether the node has a log that it does not offer to a recovery, and that may be newer than all other logs.
    pub fn is_withheld(&self) -> bool {
        matches!(self, Self::Unusable { is_withheld: true, .. })
    }

    pub fn copy(&self) -> Option<&CopyStatus> {
        if let Self::Open(copy) = self { Some(copy) } else { None }
    }
}

pub fn addresses(rows: &impl RowSource) -> Result<Vec<String>, RowError> {
    Ok(registered_nodes(rows)?.into_iter().filter_map(|(_, row)| row.address).collect())
}

/// The latest metadata export for one purpose (a recovery or one of the backups), with its sequence number.
type ExportSlot = watch::Sender<Option<(u64, Arc<Export>)>>;

/// The server side.
#[derive(Debug)]
pub struct RecoveryService {
    cluster: ClusterId,
    generation: u64,
    keys: Arc<Keyring>,
    raft: Arc<RaftServer>,
    drives: Arc<Drives>,
    records: RecordWriter,
    /// The generation that this node has consented to adopt. Locked while the consent is written to the drives.
    consent: tokio::sync::Mutex<Option<u64>>,
    is_without_log: AtomicBool,
    inactive_log: watch::Sender<InactiveLog>,
    /// One slot for each purpose: a recovery, the backup on the drives, and the external backup.
    exports: [ExportSlot; 3],
    exports_opened: AtomicU64,
    /// The newer generation, once it has been written to the drives.
    recorded: watch::Sender<Option<u64>>,
}

impl RecoveryService {
    pub fn new(
        cluster: ClusterId,
        (record, records): (MemberRecord, RecordWriter),
        keys: Arc<Keyring>,
        raft: Arc<RaftServer>,
        drives: Arc<Drives>,
    ) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            generation: record.generation,
            keys,
            raft,
            drives,
            records,
            consent: record.consent.into(),
            is_without_log: false.into(),
            inactive_log: watch::Sender::new(InactiveLog::Absent),
            exports: Default::default(),
            // Put the start counter into the upper bits, so that no export gets a number that an earlier start has handed out.
            exports_opened: (record.starts << 32).into(),
            recorded: watch::Sender::new(None),
        })
    }

    /// Records that the node has opened its drives and has no log, and gets one only if a quorum admits it. A recovery then no
    /// longer waits for that log to open.
    pub fn set_without_log(&self) {
        self.is_without_log.store(true, Ordering::Release);
    }

    /// Sets the log that a recovery may read while the node takes no part in Raft, and drops any export of the previous log.
    pub fn set_inactive_log(&self, log: InactiveLog) {
        self.inactive_log.replace(log);
        self.exports[0].replace(None);
    }

    /// Whether a recovery has recently read this node's copy of the metadata.
    pub fn is_exporting(&self) -> bool {
        self.exports[0].borrow().is_some()
    }

    fn inactive_log(&self) -> InactiveLog {
        self.inactive_log.borrow().clone()
    }

    /// Drops idle exports until a peer's handshake shows a newer generation, and then records that generation on the drives.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let expiry = select_all(self.exports.each_ref().map(|slot| Box::pin(Self::expire_exports(slot))));
        let newer = tokio::select! {
            biased;
            newer = self.keys.superseded() => newer,
            () = stop.cancelled() => return,
            (never, ..) = expiry => match never {},
        };
        let written = self.records.update(move |record| record.superseded_by = record.superseded_by.max(Some(newer)));
        if let Err(error) = written.await {
            tracing::error!(error = format!("{error:#}"), newer, "cannot record that the cluster was recovered");
        }
        self.recorded.replace(Some(newer));
    }

    pub fn is_superseded(&self) -> bool {
        self.keys.superseded_by().is_some()
    }

    /// Completes when the node has learned of a newer generation, and has recorded it on the drives.
    pub async fn superseded(&self) -> NewerGeneration {
        let recorded = self.recorded.subscribe().wait_for(Option::is_some).await;
        NewerGeneration(recorded.ok().flatten().expect("the service owns the sender"))
    }

    /// Drops `work` and fails with [`NewerGeneration`] if the node learns of a newer generation.
    pub async fn unless_superseded<T>(&self, work: impl Future<Output = T>) -> Result<T, NewerGeneration> {
        tokio::select! {
            biased;
            newer = self.superseded() => Err(newer),
            result = work => Ok(result),
        }
    }

    /// Withdraws the consent to a recovery. Call it when the node's own generation has a quorum, because the node may then accept
    /// writes that the planned recovery lacks.
    pub async fn withdraw_consent(&self) {
        let mut consent = self.consent.lock().await;
        if consent.is_some() {
            match self.records.update(|record| record.consent = None).await {
                Ok(()) => *consent = None,
                Err(error) => tracing::warn!(%error, "cannot withdraw the consent to a recovery; will retry"),
            }
        }
    }

    async fn expire_exports(slot: &ExportSlot) -> Infallible {
        let mut used = slot.subscribe();
        loop {
            drop(used.wait_for(Option::is_some).await);
            while tokio::time::timeout(EXPORT_IDLE_TIMEOUT, used.changed()).await.is_ok() {}
            slot.replace(None);
        }
    }

    pub async fn handle(&self, request: Request) -> Result<Reply, ServiceError> {
        fn arguments<T: for<'a> Decode<'a, ()>>(request: &[u8]) -> Result<T, Declined> {
            minicbor::decode(request).map_err(|_| Declined::InvalidArguments)
        }
        Ok(match request.method {
            RECOVERY_SURVEY => reply(Ok(self.state().await)),
            RECOVERY_EXPORT => reply(self.open_export(&self.exports[0], PAGE_BYTES)),
            BACKUP_EXPORT => {
                let (target, beyond) = arguments(&request.head)?;
                reply(self.open_backup_export(target, beyond))
            }
            RECOVERY_PIECE => {
                let (number, run, block) = arguments(&request.head)?;
                let piece = async { self.export(number)?.piece(run, block).await }.await;
                reply(piece.map(|piece| (ByteVec::from(piece.bytes.to_vec()), piece.next)))
            }
            RECOVERY_ENTRIES => {
                let (number, from) = arguments(&request.head)?;
                reply(async { self.export(number)?.entries(from).await }.await)
            }
            RECOVERY_CONSENT => reply(self.consent_to(arguments(&request.head)?).await),
            _ => return Err(Declined::NoMethod.into()),
        })
    }

    async fn state(&self) -> NodeState {
        let (log, addresses) = match self.raft.node() {
            Ok(node) => match addresses(&node.local_rows()) {
                Ok(addresses) => (LogState::of(&node).await, addresses),
                // Report the log even without the addresses, because it still counts toward a quorum.
                Err(error) => {
                    tracing::warn!(%error, "cannot read the addresses of the nodes for a recovery");
                    (LogState::of(&node).await, Vec::new())
                }
            },
            Err(_) if self.is_without_log.load(Ordering::Acquire) => (self.inactive_state().await, Vec::new()),
            Err(_) => (LogState::Opening, Vec::new()),
        };
        let consent = *self.consent.lock().await;
        NodeState {
            cluster: self.cluster,
            generation: self.generation,
            consent,
            log,
            drives: self.drives.ids(),
            addresses,
        }
    }

    async fn inactive_state(&self) -> LogState {
        match self.inactive_log() {
            InactiveLog::Absent => LogState::unusable("it has no readable log".to_owned()),
            InactiveLog::Opening => LogState::Opening,
            InactiveLog::Withheld => {
                LogState::Unusable { reason: "it has no usable log".to_owned(), is_withheld: true }
            }
            InactiveLog::Readable(node) => match LogState::of(&node).await {
                LogState::Open(copy) => LogState::Open(CopyStatus { member: NO_MEMBER, ..copy }),
                // The log was closed during the request.
                _ if matches!(self.inactive_log(), InactiveLog::Opening) => LogState::Opening,
                unusable => unusable,
            },
        }
    }

    fn open_backup_export(&self, target: BackupTarget, beyond: LogIndex) -> Result<(u64, Base), SourceError> {
        let node = self.raft.node()?;
        if node.halted().is_some() || node.status().failure.is_some() || node.differs_from_leader() {
            return Err("its metadata store has stopped or diverged".into());
        }
        let slot = match target {
            BackupTarget::Drives => &self.exports[1],
            BackupTarget::External => &self.exports[2],
        };
        let (number, base) = self.open_export(slot, BackupConfig::default().file_bytes)?;
        if base.next < beyond {
            node.request_checkpoint();
        }
        Ok((number, base))
    }

    fn open_export(&self, slot: &ExportSlot, page_bytes: usize) -> Result<(u64, Base), SourceError> {
        let node = match self.inactive_log() {
            InactiveLog::Readable(node) => node,
            _ => self.raft.node()?,
        };
        let export = Arc::new(node.export(page_bytes));
        let (number, base) = (self.exports_opened.fetch_add(1, Ordering::Relaxed), export.base().clone());
        slot.replace(Some((number, export)));
        Ok((number, base))
    }

    /// Finds an open export by its number, and restarts its idle timeout.
    fn export(&self, number: u64) -> Result<Arc<Export>, SourceError> {
        let mut found = None;
        for slot in &self.exports {
            slot.send_if_modified(|latest| {
                found = latest.clone().filter(|(latest, _)| *latest == number);
                found.is_some()
            });
            if let Some((_, export)) = found {
                return Ok(export);
            }
        }
        Err("the export has expired, or another recovery has replaced it; repeat the command".into())
    }

    async fn consent_to(&self, generation: u64) -> Result<(), SourceError> {
        if generation <= self.generation {
            return Err(format!("it is already in generation {}", self.generation).into());
        }
        let mut consent = self.consent.lock().await;
        // Set the consent in memory first, so that it is withdrawn later even if the write below is interrupted.
        *consent = Some(generation);
        self.records
            .update(move |record| record.consent = Some(generation))
            .await
            .map_err(|error| format!("{error:#}"))?;
        tracing::warn!(generation, "an operator is recovering the cluster; this node will join the new generation");
        Ok(())
    }
}

/// On success, the reply's head is empty and its body is the result. On failure, the head is the error message.
fn reply(result: Result<impl Encode<()>, SourceError>) -> Reply {
    match result {
        Ok(value) => {
            let body = minicbor::to_vec(value).expect("encoding to memory cannot fail");
            Reply { head: bytes::Bytes::new(), body: Payload::Authenticated(body.into()) }
        }
        Err(error) => Reply::head(format!("failed: {error}")),
    }
}

#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{0} {1}")]
    Failed(Target, String),
}

async fn call<T: for<'a> Decode<'a, ()>>(
    pool: &Pool,
    (target, class): (Target, Class),
    method: Method,
    arguments: impl Encode<()>,
) -> Result<(NodeId, T), RequestError> {
    let head = minicbor::to_vec(arguments).expect("encoding to memory cannot fail");
    let response = pool.call(target, class, Call::new(ServiceId::CONTROL, method, head), TIMEOUT).await?;
    let failed = |reason| RequestError::Failed(target, reason);
    match &response.body {
        Payload::Authenticated(body) if response.head.is_empty() => {
            let value = minicbor::decode(body).map_err(|error| failed(format!("sent an invalid response: {error}")))?;
            Ok((response.from, value))
        }
        _ => Err(failed(String::from_utf8_lossy(&response.head).into_owned())),
    }
}

pub async fn request_state(pool: &Pool, target: Target) -> Result<(NodeId, NodeState), RequestError> {
    call(pool, (target, Class::Control), RECOVERY_SURVEY, ()).await
}

/// `Ok` means that the node has durably recorded its consent.
pub async fn request_consent(pool: &Pool, node: NodeId, generation: u64) -> Result<(), RequestError> {
    call(pool, (node.into(), Class::Control), RECOVERY_CONSENT, generation).await.map(|(_, ())| ())
}

/// Another node's copy of the metadata.
#[derive(Debug)]
pub struct RemoteExport {
    pool: Arc<Pool>,
    node: NodeId,
    number: u64,
    base: Base,
}

impl RemoteExport {
    pub async fn open(pool: Arc<Pool>, node: NodeId) -> Result<Self, RequestError> {
        let (_, (number, base)) = call(&pool, (node.into(), Class::Bulk), RECOVERY_EXPORT, ()).await?;
        Ok(Self { pool, node, number, base })
    }
}

impl MetadataSource for RemoteExport {
    fn base(&self) -> &Base {
        &self.base
    }

    fn piece(&self, run: RunRef, block: u32) -> BoxFuture<'_, Result<RunPiece, SourceError>> {
        Box::pin(async move {
            let piece = call(&self.pool, (self.node.into(), Class::Bulk), RECOVERY_PIECE, (self.number, run, block));
            let (bytes, next): (ByteVec, Option<u32>) = piece.await?.1;
            Ok(RunPiece { bytes: Vec::from(bytes).into(), next })
        })
    }

    fn entries(&self, from: LogIndex) -> BoxFuture<'_, Result<Entries, SourceError>> {
        Box::pin(async move {
            Ok(call(&self.pool, (self.node.into(), Class::Bulk), RECOVERY_ENTRIES, (self.number, from)).await?.1)
        })
    }
}

#[derive(Debug)]
pub struct BackupExports(pub Arc<Pool>);

impl BackupPeers for BackupExports {
    fn export(
        &self,
        node: NodeId,
        target: BackupTarget,
        beyond: LogIndex,
    ) -> BoxFuture<'_, Result<Box<dyn MetadataSource>, SourceError>> {
        Box::pin(async move {
            let (_, (number, base)) =
                call(&self.0, (node.into(), Class::Bulk), BACKUP_EXPORT, (target, beyond)).await?;
            Ok(Box::new(RemoteExport { pool: self.0.clone(), node, number, base }) as Box<dyn MetadataSource>)
        })
    }
}
