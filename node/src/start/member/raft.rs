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
use crate::drives::raft_identity::RaftIdentity;
use crate::environment::Environment;
use crate::metadata_store::{MIN_PARITY, MetadataStore, RaftMemberConfig};
use crate::peers::PeerNetwork;
use crate::peers::registration::RegistrationRequest;
use crate::start::decision::{Decision, Fact, decide};
use crate::start::evidence::{Evidence, Marker, OpenLog, Round};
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
    pub evidence: Evidence,
}

impl RaftStart<'_> {
    /// Returns `None` if the drives must be locked again, because one has returned.
    pub async fn run(mut self) -> Result<Option<MetadataStore>, StartFailure> {
        if self.identity.membership().is_none() && !self.options.form {
            self.options.startup.enter(Phase::Admission);
        }
        let (recovery, mut open) = (self.peers.recovery.clone(), None);
        loop {
            match (decide(&self.evidence), open.take()) {
                (Decision::Observe(fact), None) => {
                    open = Box::pin(self.observe(fact)).await?;
                    continue;
                }
                (Decision::WaitForOperator(index), None) => {
                    return Err(diverged::wait_for_operator(index, self.peers, &self.options.startup).await.into());
                }
                (Decision::DiscardLog, None) => {
                    self.options.startup.enter(Phase::Admission);
                    let member = recovery.unless_superseded(register(self.peers, &self.request)).await??;
                    self.identity.join(self.locked, member)?;
                }
                (Decision::Fail, None) => return Err(self.evidence.take_log_error().into()),
                (Decision::Refuse(refusal), None) => {
                    return Err(anyhow::Error::from(self.evidence.take_log_error()).context(refusal).into());
                }
                (Decision::Reopen, None) => return Ok(None),
                (Decision::AskForReadmission, None) => Box::pin(self.ask_for_readmission()).await?,
                (Decision::Rejoin(member), Some(store)) => Box::pin(self.rejoin(store, member)).await?,
                (Decision::Halt, Some(store)) => {
                    self.peers.raft_server.serve(store.node.clone());
                    let panic = store.node.halted().expect("the evidence is from this store");
                    halted::enter(&self.options.startup, self.locked.node(), panic);
                    let newer = recovery.superseded().await;
                    self.stop(store).await?;
                    return Err(newer.into());
                }
                (Decision::CatchUp, Some(store)) => match Box::pin(self.catch_up(store)).await? {
                    None => {}
                    caught_up => return Ok(caught_up),
                },
                (decision, _) => unreachable!("{decision:?} is no step in starting a member's Raft"),
            }
            // The log is closed, so begin a new round. Clear the marker and the assigned id, which have been handled.
            self.evidence.new_id = self.evidence.new_id.map(|_| None);
            self.evidence.round = Round { marker: Some(None), ..Round::default() };
        }
    }

    /// Adds `fact` to the evidence. Returns the metadata store if that required opening it.
    async fn observe(&mut self, fact: Fact) -> Result<Option<MetadataStore>, StartFailure> {
        match fact {
            Fact::Marker => {
                let marker = self.identity.membership().map(|known| Marker::of_member(self.locked, known.member));
                self.evidence.round.marker = Some(marker.transpose()?.flatten());
            }
            Fact::NewId => {
                let resolving =
                    resolve_member_id(self.identity, self.locked, self.peers, &self.request, self.options.form);
                self.evidence.new_id = Some(self.peers.recovery.unless_superseded(resolving).await??);
            }
            Fact::Log => {
                if self.evidence.new_id == Some(None) {
                    let member = self.membership().member;
                    self.peers.announce_member(member)?;
                }
                let started = MetadataStore::start_with_retries(self.env, self.locked, self.member_config()).await;
                let store = started.as_ref().ok().cloned();
                self.evidence.round.log = Some(started.map(|store| OpenLog::of(&store, self.locked)));
                return Ok(store);
            }
            Fact::ReturnedDrive => {
                let opens = |path: &PathBuf| DriveDir::open(self.env.files.clone(), path).is_ok();
                self.evidence.round.returned_drive = Some(self.locked.missing().into_iter().find(opens));
            }
            fact => unreachable!("a member cannot observe {fact:?} now"),
        }
        Ok(None)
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

    async fn ask_for_readmission(&mut self) -> Result<(), StartFailure> {
        let member = self.membership().member;
        let reason = format!("{:#}", anyhow::Error::from(self.evidence.take_log_error()));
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
            Ok(member) => self.rejoin(store, member).await.map(|()| None),
            Err(failure) => self.stop(store).await.and(Err(failure)),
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
