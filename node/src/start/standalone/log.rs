//! Carries out the decisions about a standalone server's log, until it can be used.

use cairn_metadata::{Client, NodeFailure};
use cairn_oplog::{OpLogError, RecoveryDirectives};
use cairn_state_machine::rows::session::SessionKind;
use tokio_util::sync::CancellationToken;

use crate::drives::generation;
use crate::drives::locked::LockedDrives;
use crate::drives::markers::abandoned;
use crate::drives::read_only::{ReadOnlyMode, ReadOnlyReason, id_list};
use crate::environment::Environment;
use crate::metadata_store::{MetadataStore, RaftMemberConfig, StoreError};
use crate::recovery::accept_loss;
use crate::start::decision::standalone::{self as decide, MissingDrives, WithLog, WithoutLog, WithoutQuorum};
use crate::start::evidence::{Evidence, OpenLog, find_left_behind};
use crate::start::failure::{StartFailure, StartRefusal};
use crate::terminal;

pub(super) struct UsableLog {
    pub store: MetadataStore,
    pub log: OpenLog,
    /// Whether the server is read-only until the log's missing drives return or are given up.
    pub is_waiting: bool,
}

/// Starts the metadata. Records in `locked` which drives have failed meanwhile, and why the store is read-only if it is.
pub(super) async fn open(
    env: &Environment,
    locked: &mut LockedDrives,
    evidence: &mut Evidence,
) -> Result<UsableLog, StartFailure> {
    let mut opening = Opening { env, locked, evidence, store: None, generation: 0, is_copy: false };
    let opened = Box::pin(opening.run()).await;
    if opened.is_err() {
        opening.close().await?;
    }
    opened
}

struct Opening<'a> {
    env: &'a Environment,
    locked: &'a mut LockedDrives,
    evidence: &'a mut Evidence,
    /// The log that is open, or what is left of a rejected one.
    store: Option<MetadataStore>,
    generation: u64,
    /// Whether the next attempt opens the copy that `--accept-loss` has just made.
    is_copy: bool,
}

impl Opening<'_> {
    /// Carries out decisions until the log is usable. The loop ends, because the log is opened again only after another drive was
    /// excluded or dropped, or for one final attempt.
    async fn run(&mut self) -> Result<UsableLog, StartFailure> {
        loop {
            let is_copy = std::mem::take(&mut self.is_copy);
            if !is_copy {
                self.generation = generation::enter(self.locked)?.generation;
                if let Some(file) = abandoned::find(self.env, self.locked, self.generation)? {
                    return Err(StartFailure::Refused(StartRefusal::Abandoned(file)));
                }
            }
            self.evidence.stripes.clear();
            // Try without `accept_loss` first, so that a complete log is continued even if the operator would accept a loss.
            let strict = RecoveryDirectives { accept_loss: false, ..self.evidence.policy.directives.clone() };
            match Box::pin(self.start_store(strict)).await {
                Ok(store) => {
                    self.store = Some(store.clone());
                    if let Some(usable) = Box::pin(self.with_log(store)).await? {
                        return Ok(usable);
                    }
                }
                Err(error) => Box::pin(self.without_log(error, is_copy)).await?,
            }
        }
    }

    /// Prepares the next attempt to open the log, or fails.
    async fn without_log(&mut self, error: StoreError, is_copy: bool) -> Result<(), StartFailure> {
        match decide::without_log(self.evidence, &error, is_copy) {
            WithoutLog::Fail => return Err(error.into()),
            WithoutLog::CopyRemainder => {
                let remainder = Box::pin(self.open_remainder()).await?;
                self.copy(remainder).await?;
            }
            WithoutLog::CopyDamagedLog => {
                let remainder = Box::pin(self.open_remainder()).await?;
                let absent = accept_loss::absent_drives(&remainder, self.locked).await?;
                decide::check_absent(self.evidence, &absent).map_err(StartFailure::Refused)?;
                self.copy(remainder).await?;
            }
            WithoutLog::ExcludeFailed => {
                if let StoreError::Log(OpLogError::NotStarted { failed, .. }) = error {
                    self.evidence.exclude(self.locked, &failed);
                }
            }
            WithoutLog::CancelFailover(cause) => {
                self.evidence.vote_error = Some(cause);
                self.evidence.dropped.clear();
            }
        }
        Ok(())
    }

    async fn copy(&mut self, remainder: MetadataStore) -> Result<(), StartFailure> {
        // The copy closes the remainder, even if it fails.
        self.store = None;
        Box::pin(accept_loss::copy(self.env, self.locked, remainder, self.generation)).await?;
        self.is_copy = true;
        Ok(())
    }

    /// Returns `None` if the log was closed for another attempt.
    async fn with_log(&mut self, store: MetadataStore) -> Result<Option<UsableLog>, StartFailure> {
        let log = OpenLog::of(&store, self.locked);
        let read_only = match decide::with_log(self.evidence, &log) {
            WithLog::Halt => {
                let panic = store.node.halted().expect("the evidence is from this store");
                return Err(StartFailure::Stopped(NodeFailure::Panicked(panic.clone())));
            }
            WithLog::Use => None,
            WithLog::UseUnconfirmed => {
                terminal::notice(
                    "no witness confirms that these drives are current. If the server has ever run without them, the changes since \
                     then are missing",
                );
                None
            }
            WithLog::ReadOnlyWhileFull => Some(ReadOnlyReason::Full),
            WithLog::MayBeStale => {
                let last_change = reader(&store).await?.applied_time();
                let refusal = StartRefusal::MayBeStale { missing: log.missing, is_torn: log.is_torn, last_change };
                return Err(StartFailure::Refused(refusal));
            }
            WithLog::LacksQuorum => {
                let missing = self.examine_missing(&store, &log).await?;
                match decide::without_quorum(self.evidence, &log, missing) {
                    WithoutQuorum::Refuse(refusal) => return Err(StartFailure::Refused(refusal)),
                    WithoutQuorum::ReadOnly(reason) => Some(reason),
                    WithoutQuorum::FailOver => {
                        self.fail_over(&store, &log).await?;
                        return Ok(None);
                    }
                }
            }
        };
        let mut is_waiting = false;
        if let Some(reason) = read_only {
            is_waiting = reason != ReadOnlyReason::Full;
            let missing = log.missing_set();
            self.locked.set_read_only(ReadOnlyMode { missing, reason, given_up: CancellationToken::new() });
        }
        Ok(Some(UsableLog { store, log, is_waiting }))
    }

    async fn examine_missing(&mut self, store: &MetadataStore, log: &OpenLog) -> anyhow::Result<MissingDrives> {
        let client = reader(store).await?;
        if let Some(path) = find_left_behind(self.env, self.locked, &client, &log.missing).await? {
            return Ok(MissingDrives::LeftBehind(path));
        }
        let unreadable = self.evidence.unreadable(log);
        let stripes = self.evidence.count_stripes(&client, unreadable).await?;
        Ok(MissingDrives::NeededBy { stripes })
    }

    async fn fail_over(&mut self, store: &MetadataStore, log: &OpenLog) -> anyhow::Result<()> {
        self.evidence.unneeded = self.evidence.unreadable(log);
        let missing = id_list(&log.missing);
        terminal::notice(format_args!("the remaining drives are current; continuing without {missing}"));
        self.evidence.exclude(self.locked, &store.failed_at_start);
        self.close().await?;
        self.evidence.dropped.extend(&log.missing);
        Ok(())
    }

    async fn start_store(&self, directives: RecoveryDirectives) -> Result<MetadataStore, StoreError> {
        let policy = &self.evidence.policy;
        let member = RaftMemberConfig {
            state_machine_version: policy.state_machine_version,
            ..RaftMemberConfig::standalone(self.locked, policy.bootstrapped)
        };
        let directives = RecoveryDirectives { declared_lost: self.evidence.declared_lost(), ..directives };
        MetadataStore::start_standalone(self.env, self.locked, member, directives).await
    }

    /// Opens what is left of a rejected log for reading.
    async fn open_remainder(&mut self) -> Result<MetadataStore, StartFailure> {
        match self.start_store(self.evidence.policy.directives.clone()).await {
            Ok(store) => Ok(self.store.insert(store).clone()),
            // Return a rejection of the log unchanged, because it has its own remedy, such as adding drives to `--without`.
            Err(error) if error.has_remainder() => Err(error.into()),
            Err(error) => Err(accept_loss::copy_failed(&error.into()).into()),
        }
    }

    async fn close(&mut self) -> anyhow::Result<()> {
        match self.store.take() {
            Some(store) => store.stop().await,
            None => Ok(()),
        }
    }
}

/// A client that has seen all entries of a read-only log. It has no session to close.
async fn reader(store: &MetadataStore) -> anyhow::Result<Client> {
    let client = store.node.client(SessionKind::Gateway).await?;
    client.read().await?;
    Ok(client)
}
