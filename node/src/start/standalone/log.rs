//! Carries out the decisions about a standalone server's log, until it can be used.

use cairn_metadata::{Client, NodeFailure};
use cairn_oplog::{OpLogError, RecoveryDirectives};
use cairn_state_machine::rows::session::SessionKind;
use tokio_util::sync::CancellationToken;

use crate::drives::generation;
use crate::drives::locked::LockedDrives;
use crate::drives::markers::abandoned;
use crate::drives::read_only::{ReadOnlyMode, id_list};
use crate::environment::Environment;
use crate::metadata_store::{MetadataStore, RaftMemberConfig, StoreError};
use crate::recovery::accept_loss;
use crate::start::decision::{Decision, Fact, decide};
use crate::start::evidence::{Evidence, Marker, OpenLog, Round, find_left_behind};
use crate::start::failure::StartFailure;
use crate::terminal;

/// Starts the metadata. Records in `locked` which drives have failed meanwhile, and why the store is read-only if it is.
pub(super) async fn open(
    env: &Environment,
    locked: &mut LockedDrives,
    evidence: &mut Evidence,
) -> Result<MetadataStore, StartFailure> {
    let mut opening = Opening { env, locked, evidence, store: None };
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
}

impl Opening<'_> {
    /// Carries out decisions until the log is usable. The loop ends, because the log is opened again only after another drive was
    /// excluded or dropped, or for one final attempt.
    async fn run(&mut self) -> Result<MetadataStore, StartFailure> {
        loop {
            match (decide(self.evidence), self.store.clone()) {
                (Decision::Observe(fact), _) => Box::pin(self.observe(fact)).await?,
                (Decision::Refuse(refusal), _) => return Err(StartFailure::Refused(refusal)),
                (Decision::Fail, _) => return Err(self.evidence.take_log_error().into()),
                (Decision::Halt, Some(store)) => {
                    let panic = store.node.halted().expect("the evidence is from this store");
                    return Err(StartFailure::Stopped(NodeFailure::Panicked(panic.clone())));
                }
                (Decision::CopyRemainder, _) => {
                    let remainder = Box::pin(self.remainder()).await?;
                    self.store = None;
                    Box::pin(accept_loss::copy(self.env, self.locked, remainder, self.evidence.record.generation))
                        .await?;
                    self.evidence.round = Round { marker: Some(None), is_copy: true, ..Round::default() };
                }
                (Decision::ExcludeFailed, None) => {
                    if let StoreError::Log(OpLogError::NotStarted { failed, .. }) = self.evidence.take_log_error() {
                        self.evidence.exclude(self.locked, &failed);
                    }
                    self.evidence.round = Round::default();
                }
                (Decision::FailOver, Some(store)) => {
                    self.evidence.unneeded = store.report.missing.iter().copied().collect();
                    let missing = id_list(&self.evidence.unneeded);
                    terminal::notice(format_args!("the remaining drives are current; continuing without {missing}"));
                    self.evidence.exclude(self.locked, &store.failed_at_start);
                    self.close().await?;
                    self.evidence.dropped.extend(&store.report.missing);
                    self.evidence.round = Round::default();
                }
                (Decision::CancelFailover(cause), None) => {
                    self.evidence.vote_error = Some(cause);
                    self.evidence.dropped.clear();
                    self.evidence.round = Round::default();
                }
                (Decision::UseLog, Some(store)) => return Ok(store),
                (Decision::UseUnconfirmedLog, Some(store)) => {
                    terminal::notice(
                        "no witness confirms that these drives are current. If the server has ever run without them, the changes since \
                         then are missing",
                    );
                    return Ok(store);
                }
                (Decision::ReadOnly(reason), Some(store)) => {
                    let missing = store.report.missing.iter().copied().collect();
                    self.locked.set_read_only(ReadOnlyMode { missing, reason, given_up: CancellationToken::new() });
                    return Ok(store);
                }
                (decision, _) => unreachable!("{decision:?} is no step in opening a standalone server's log"),
            }
        }
    }

    async fn observe(&mut self, fact: Fact) -> Result<(), StartFailure> {
        match (fact, self.store.clone()) {
            (Fact::Marker, None) => {
                self.evidence.record = generation::enter(self.locked)?;
                let file = abandoned::find(self.env, self.locked, self.evidence.record.generation)?;
                self.evidence.round.marker = Some(file.map(Marker::Abandoned));
            }
            (Fact::Log, None) => {
                // Try without `accept_loss` first, so that a complete log is continued even if the operator would accept a loss.
                let asked = self.evidence.policy.directives.clone();
                let strict = RecoveryDirectives { accept_loss: false, ..asked };
                let started = Box::pin(self.start_store(strict)).await;
                self.store = started.as_ref().ok().cloned();
                self.evidence.round.log = Some(started.map(|store| OpenLog::of(&store, self.locked)));
            }
            (Fact::Absent, None) => {
                let remainder = Box::pin(self.remainder()).await?;
                self.evidence.round.absent = Some(accept_loss::absent_drives(&remainder, self.locked).await?);
            }
            (Fact::LastChange, Some(store)) => {
                self.evidence.round.last_change = Some(reader(&store).await?.applied_time());
            }
            (Fact::LeftBehind, Some(store)) => {
                let found =
                    find_left_behind(self.env, self.locked, &reader(&store).await?, &store.report.missing).await?;
                self.evidence.round.left_behind = Some(found);
            }
            (Fact::Stripes(failed), Some(store)) => self.evidence.count_stripes(&reader(&store).await?, failed).await?,
            (fact, _) => unreachable!("a standalone server cannot observe {fact:?} now"),
        }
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

    /// Opens what is left of a rejected log for reading, or returns it if it is already open.
    async fn remainder(&mut self) -> Result<MetadataStore, StartFailure> {
        if let Some(store) = &self.store {
            return Ok(store.clone());
        }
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
