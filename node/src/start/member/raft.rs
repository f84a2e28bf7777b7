//! Carries out the decisions about a member's id and log, until Raft has caught up.

use std::path::PathBuf;
use std::sync::Arc;

use cairn_core::Drives;
use cairn_iam::SecretCipher;
use cairn_metadata::{NodeFailure, StartError, StartMode};
use cairn_storage_node::member_record::MemberStage;
use cairn_storage_node::{DriveDir, RaftMember};

use super::{MemberOptions, cluster_view, stop_raft};
use crate::drives::local::LocalDrives;
use crate::drives::locked::LockedDrives;
use crate::drives::markers::log::LogMarker;
use crate::drives::raft_identity::RaftIdentity;
use crate::environment::Environment;
use crate::metadata_store::{MIN_PARITY, MetadataStore, RaftMemberConfig, StoreError};
use crate::peers::PeerNetwork;
use crate::peers::registration::RegistrationRequest;
use crate::start::decision::member::{self as decide, WithLog, WithoutLog};
use crate::start::failure::StartFailure;
use crate::start::member_id::{register, resolve_member_id, wait_for_new_id};
use crate::start::phase::{Phase, StartingNode};
use crate::start::{diverged, halted, readmission};
use crate::terminal;

pub(super) struct RaftStart<'a> {
    pub env: &'a Environment,
    pub options: &'a MemberOptions,
    pub locked: &'a LockedDrives,
    pub identity: &'a mut RaftIdentity,
    pub peers: &'a mut PeerNetwork,
    pub local_drives: &'a Arc<LocalDrives>,
    pub drives: &'a Arc<Drives>,
    pub request: RegistrationRequest,
    /// Whether this start has already locked the drives a second time, because one had returned.
    pub has_reopened: bool,
}

impl RaftStart<'_> {
    /// Returns `None` if the drives must be locked again, because one has returned.
    pub async fn run(mut self) -> Result<Option<MetadataStore>, StartFailure> {
        if self.identity.membership().is_none() && !self.options.form {
            self.options.startup.enter(Phase::Admission);
        }
        Box::pin(self.obey_markers()).await?;
        let resolving = resolve_member_id(self.identity, self.locked, self.peers, &self.request, self.options.form);
        let mut assigned_id = Box::pin(self.peers.recovery.unless_superseded(resolving)).await??;
        loop {
            // The id applies only to the first attempt. Each later one follows a step that has obtained or used an id.
            let new_id = assigned_id.take();
            if new_id.is_none() {
                let member = self.membership().member;
                self.peers.announce_member(member)?;
            }
            match Box::pin(MetadataStore::start_with_retries(self.env, self.locked, self.member_config())).await {
                Ok(store) => match decide::with_log(new_id, store.node.halted().is_some()) {
                    WithLog::Rejoin(member) => Box::pin(self.rejoin(store, member)).await?,
                    WithLog::Halt => return Err(Box::pin(self.halt(store)).await),
                    WithLog::CatchUp => {
                        if let Some(store) = Box::pin(self.catch_up(store)).await? {
                            return Ok(Some(store));
                        }
                    }
                },
                Err(error) => match decide::without_log(&error, || self.returned_drive(), self.has_reopened) {
                    WithoutLog::Fail => return Err(error.into()),
                    WithoutLog::Refuse(refusal) => return Err(anyhow::Error::from(error).context(refusal).into()),
                    WithoutLog::Reopen => return Ok(None),
                    WithoutLog::AskForReadmission => Box::pin(self.ask_for_readmission(error)).await?,
                },
            }
        }
    }

    /// `Rejoin` takes precedence over `Diverged`, because an operator writes it to resolve a divergence.
    async fn obey_markers(&mut self) -> Result<(), StartFailure> {
        let Some(RaftMember { member, .. }) = self.identity.membership() else { return Ok(()) };
        if LogMarker::Rejoin.read(self.locked, member)?.is_some() {
            // Joining under a new member id deletes the log.
            self.options.startup.enter(Phase::Admission);
            let member = self.peers.recovery.unless_superseded(register(self.peers, &self.request)).await??;
            self.identity.join(self.locked, member)?;
        } else if let Some(index) = LogMarker::Diverged.read(self.locked, member)? {
            return Err(diverged::wait_for_operator(index, self.peers, &self.options.startup).await.into());
        }
        Ok(())
    }

    /// A directory that was unusable when the drives were locked, if one can be opened now.
    fn returned_drive(&self) -> Option<PathBuf> {
        self.locked.missing().into_iter().find(|path| DriveDir::open(self.env.files.clone(), path).is_ok())
    }

    /// Reports the entry that panics, until a recovery supersedes this generation.
    async fn halt(&mut self, store: MetadataStore) -> StartFailure {
        self.peers.raft_server.serve(store.node.clone());
        let panic = store.node.halted().expect("only a halted store gets here");
        halted::enter(&self.options.startup, self.locked.node(), panic);
        let newer = self.peers.recovery.superseded().await;
        match self.stop(store).await {
            Ok(()) => newer.into(),
            Err(failure) => failure,
        }
    }

    fn membership(&self) -> RaftMember {
        self.identity.membership().expect("the member id is resolved before the log is opened")
    }

    fn member_config(&self) -> RaftMemberConfig {
        let RaftMember { member, stage } = self.membership();
        RaftMemberConfig {
            member,
            start_mode: match stage {
                MemberStage::Founding => StartMode::Bootstrap,
                MemberStage::Joining => StartMode::Join,
                MemberStage::Member => StartMode::Restart,
            },
            bootstrapped: stage == MemberStage::Member,
            parity: MIN_PARITY,
            peers: self.peers.raft_client.clone(),
            allow_read_only: false,
            standalone: false,
            sessions: self.options.sessions,
            state_machine_version: self.options.state_machine_version,
        }
    }

    async fn ask_for_readmission(&mut self, error: StoreError) -> Result<(), StartFailure> {
        let member = self.membership().member;
        let reason = format!("{:#}", anyhow::Error::from(error));
        tracing::warn!(
            member,
            reason,
            "this node's log or metadata is unusable; requesting a new member id from the cluster"
        );
        self.options.startup.enter(Phase::Admission);
        let waiting = readmission::wait(self.env, self.locked, self.identity.record(), self.peers, &self.request);
        if let Some(member) = Box::pin(waiting).await? {
            self.identity.join(self.locked, member)?;
            return Ok(());
        }
        // Without a quorum, the node keeps serving its chunks, which a recovery may need, and tries its log again.
        let dirs: Vec<String> = self.options.dirs.iter().map(|dir| dir.display().to_string()).collect();
        terminal::notice(format_args!(
            "this node cannot use its log, and no quorum has readmitted it. Check that none of its drives ({}) is missing or \
             unmounted, and start the voters that are down. If most voters are permanently lost, see `cairn recover --help`",
            dirs.join(", ")
        ));
        Ok(())
    }

    /// Serves Raft until the member has caught up. Returns `None` if it turns out to have been removed; the node then has a new
    /// member id.
    async fn catch_up(&mut self, store: MetadataStore) -> Result<Option<MetadataStore>, StartFailure> {
        let membership = self.membership();
        self.peers.raft_server.serve(store.node.clone());
        self.peers.node_info.set_has_log(true);
        self.options.startup.enter(Phase::Quorum(Arc::new(StartingNode {
            store: store.clone(),
            cluster_view: cluster_view(self.options, self.peers, &store),
            drives: self.drives.clone(),
            local_drives: self.local_drives.clone(),
            secret_cipher: SecretCipher::new(self.locked.secret().expose()),
            clock: self.env.clock.clone(),
        })));
        let new_id = tokio::select! {
            biased;
            newer = self.peers.recovery.superseded() => Err(StartFailure::Superseded(newer)),
            ready = store.node.ready() => match ready {
                Ok(()) => return Ok(Some(store)),
                // The founding node bootstraps the cluster in the next step. For any other node, `NotBootstrapped` is an error.
                Err(StartError::NotBootstrapped) if membership.stage == MemberStage::Founding => return Ok(Some(store)),
                Err(StartError::Stopped(cause @ (NodeFailure::Diverged { .. } | NodeFailure::Panicked(_)))) => {
                    Err(StartFailure::Stopped(cause))
                }
                Err(error) => return Err(error.into()),
            },
            member = wait_for_new_id(self.peers, &self.request, membership) => Ok(member?),
        };
        match new_id {
            Ok(member) => {
                self.rejoin(store, member).await?;
                Ok(None)
            }
            Err(failure) => {
                self.stop(store).await?;
                Err(failure)
            }
        }
    }

    /// Replaces a member that was removed from Raft. No leader checks a removed member for divergence, so the node compares its
    /// history with the cluster's before it deletes its log.
    async fn rejoin(&mut self, store: MetadataStore, member: u64) -> Result<(), StartFailure> {
        let comparing = diverged::compare_with_cluster(&store.node, self.peers);
        let compared = self.peers.recovery.unless_superseded(comparing).await;
        self.stop(store).await?;
        compared?.map_err(StartFailure::Stopped)?;
        tracing::warn!(member, "this node was removed from Raft while it was down; rejoining under a new member id");
        self.identity.join(self.locked, member)?;
        Ok(())
    }

    /// Stops the store. If the member has diverged and the stop fails, the divergence may not be on the drives. It is then
    /// returned as the failure, so that the start is repeated and detects it again.
    async fn stop(&self, store: MetadataStore) -> Result<(), StartFailure> {
        let failure = store.node.status().failure;
        stop_raft(self.options, self.peers, store).await.map_err(|error| match failure {
            Some(cause @ NodeFailure::Diverged { .. }) => StartFailure::Stopped(cause),
            _ => StartFailure::Other(error),
        })
    }
}
