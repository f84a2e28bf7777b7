//! Decides what each bucket needs, and starts and ends its rounds.

use std::collections::{BTreeMap, VecDeque};

use cairn_core::{BucketId, BucketName, WallTime};
use cairn_metadata::{View, query};
use cairn_state_machine::Row;
use cairn_state_machine::operation::{BucketSettings, Received, RoundStep};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::standby::Base;
use tokio::task::JoinError;
use tokio::time::{Instant, timeout_at};

use super::{Backlog, Follower, Mark};
use crate::error::unavailable;
use crate::protocol::Head;
use crate::round::{Round, Source, newest_base, tracking};
use crate::{Result, parts, settings};

/// Each round holds a few pages of keys in memory.
const ROUNDS_MAX: usize = 32;

/// No account can occupy all rounds.
const ACCOUNT_ROUNDS_MAX: usize = ROUNDS_MAX / 2;

/// What a bucket name needs next.
pub(super) enum Work {
    None,
    /// The settings of an account that may have the bucket are still arriving.
    Wait,
    Create(BucketId, Box<BucketSettings>),
    Round(BucketId, Option<Base>, Goal),
}

pub(super) enum Goal {
    Delete,
    /// The primary's bucket at this head, with these settings.
    Equal(BucketId, Head, Box<BucketSettings>),
}

pub(super) struct Running {
    account: EntityId,
    goal: Goal,
    /// The poll that the goal is from.
    mark: Option<Mark>,
    /// Whether the bucket may have changed at the primary since then.
    is_outdated: bool,
    /// Whether the bucket has been restricted to its owner since then. Only a later round may lift the restriction, even if the
    /// access settings have been changed back.
    pub(super) was_restricted: bool,
}

/// The buckets that wait for a round in this pass, by account. Those that have waited longest come first.
type Queues = BTreeMap<EntityId, VecDeque<BucketName>>;

pub(super) fn is_same_bucket(settings: &BucketSettings, name: &BucketName, owner: &str, created: WallTime) -> bool {
    (&settings.name, settings.owner.as_str(), settings.created) == (name, owner, created)
}

impl Follower {
    /// The primary's bucket with this name.
    pub(super) fn wanted(&self, name: &BucketName) -> Option<(BucketId, &BucketSettings)> {
        let id = *self.ids.get(name)?;
        Some((id, self.catalog.buckets.get(&id)?))
    }

    pub(super) fn add_to_backlog(&mut self, name: BucketName, equal_at: Option<Mark>) {
        if let Some(running) = self.running.get_mut(&name) {
            running.is_outdated = true;
        }
        self.buckets.entry(name).or_insert(Backlog { equal_at, problems: Vec::new() });
    }

    pub(super) fn plan(&self, view: &View, name: &BucketName) -> Result<Work> {
        let wanted = self.wanted(name);
        let Some((id, row)) = query::bucket_by_name(view, name)? else {
            return Ok(match wanted {
                Some((peer_bucket, settings)) => Work::Create(peer_bucket, self.localize(view, settings)?),
                None if self.arriving.is_empty() => Work::None,
                None => Work::Wait,
            });
        };
        let tracking = tracking(view, id)?;
        let base = newest_base(&self.site, &tracking, self.catalog.bases.get(&id));
        let (peer_bucket, wanted) = match wanted {
            Some(wanted) if is_same_bucket(wanted.1, &row.name, &row.owner, row.created) => wanted,
            None if self.arriving.contains(&parts::owner(&row.owner)) => return Ok(Work::Wait),
            _ => return Ok(Work::Round(id, base, Goal::Delete)),
        };
        let head = *self.heads.get(&peer_bucket).ok_or_else(|| unavailable("it has no history at the primary yet"))?;
        let wanted = self.localize(view, wanted)?;
        let equal = Base { local: tracking.changed, peer: head.changed, peer_bucket };
        let has_same_versions = newest_base(&self.site, &tracking, None) == Some(equal) && tracking.round.is_none();
        if has_same_versions && settings::bucket(view, id, row)? == *wanted {
            return Ok(Work::None);
        }
        Ok(Work::Round(id, base, Goal::Equal(peer_bucket, head, wanted)))
    }

    /// Translates the primary's id of the bucket that receives access logs into this site's id for it.
    fn localize(&self, view: &View, settings: &BucketSettings) -> Result<Box<BucketSettings>> {
        let mut settings = Box::new(settings.clone());
        for config in &mut settings.configs {
            if let BucketConfig::Logging(logging) = config {
                let local_target = match self.catalog.buckets.get(&logging.target) {
                    Some(target) => query::bucket_by_name(view, &target.name)?,
                    None => None,
                };
                logging.target = local_target.map_or(BucketId(0), |(id, _)| id);
            }
        }
        Ok(settings)
    }

    /// Starts and ends rounds until the backlog has been tried, or until the deadline. A bucket that fails waits for the next pass.
    pub(super) async fn follow_buckets(&mut self, deadline: Instant) {
        self.end_finished_rounds().await;
        let mut waiting = Vec::from_iter(self.buckets.iter().filter(|(name, _)| !self.running.contains_key(*name)));
        waiting.sort_by_key(|(_, backlog)| backlog.equal_at);
        let mut queues = Queues::new();
        for (name, _) in waiting {
            queues.entry(self.account_of(name)).or_default().push_back(name.clone());
        }
        loop {
            if let Some(name) = self.next_in_turn(&mut queues) {
                if let Err(error) = self.begin(&name).await {
                    self.record_failure(&name, &error.to_string());
                }
            } else {
                let Ok(Some(joined)) = timeout_at(deadline, self.rounds.join_next()).await else { return };
                if let Some(name) = self.end(joined).await {
                    queues.entry(self.account_of(&name)).or_default().push_back(name);
                }
            }
            if Instant::now() >= deadline {
                return;
            }
        }
    }

    pub(super) async fn end_finished_rounds(&mut self) {
        while let Some(joined) = self.rounds.try_join_next() {
            self.end(joined).await;
        }
    }

    fn account_of(&self, name: &BucketName) -> EntityId {
        self.wanted(name).map_or(EntityId::DEFAULT_ACCOUNT, |(_, settings)| parts::owner(&settings.owner))
    }

    /// The next bucket of the account with the fewest rounds, if there is room for another round.
    fn next_in_turn(&self, queues: &mut Queues) -> Option<BucketName> {
        let rounds_of =
            |account: &EntityId| self.running.values().filter(|running| running.account == *account).count();
        queues.retain(|_, queue| !queue.is_empty());
        let (account, queue) = queues.iter_mut().min_by_key(|(account, _)| rounds_of(account))?;
        if self.running.len() >= ROUNDS_MAX || rounds_of(account) >= ACCOUNT_ROUNDS_MAX {
            return None;
        }
        queue.pop_front()
    }

    fn record_failure(&mut self, name: &BucketName, reason: &str) {
        self.buckets.entry(name.clone()).or_default().problems = vec![format!("bucket {name}: {reason}")];
    }

    async fn begin(&mut self, name: &BucketName) -> Result<()> {
        loop {
            let work = self.plan(&self.standby.view().await?, name)?;
            match work {
                Work::None => {
                    self.buckets.remove(name);
                }
                Work::Wait => {}
                Work::Create(peer_bucket, settings) => {
                    self.receive(vec![Received::Bucket(settings)]).await?;
                    self.add_loggers_to_backlog(name, peer_bucket);
                    continue;
                }
                Work::Round(id, base, goal) => {
                    let source = match goal {
                        Goal::Delete => Source::Empty,
                        Goal::Equal(peer_bucket, head, _) => Source::Peer(peer_bucket, head),
                    };
                    let (account, mark) = (self.account_of(name), self.latest);
                    let running = Running { account, goal, mark, is_outdated: false, was_restricted: false };
                    self.running.insert(name.clone(), running);
                    let round =
                        Box::pin(Round::run(self.standby.clone(), (self.site, self.fence.clone()), (id, base), source));
                    let name = name.clone();
                    self.rounds.spawn(async move { (name, round.await) });
                }
            }
            return Ok(());
        }
    }

    /// The buckets that log to a new bucket need its id at this site.
    fn add_loggers_to_backlog(&mut self, name: &BucketName, target: BucketId) {
        let equal_at = self.buckets.get(name).and_then(|backlog| backlog.equal_at);
        let logs_to_target =
            |config: &BucketConfig| matches!(config, BucketConfig::Logging(logging) if logging.target == target);
        let loggers = self.catalog.buckets.values().filter(|settings| settings.configs.iter().any(logs_to_target));
        for logger in Vec::from_iter(loggers.map(|settings| settings.name.clone())) {
            self.add_to_backlog(logger, equal_at);
        }
    }

    /// Ends a round. Returns the name of its bucket if that needs another round at once.
    async fn end(&mut self, joined: Result<(BucketName, Result<Round>), JoinError>) -> Option<BucketName> {
        // No task is cancelled while the set exists, so an error is a panic. The job restarts this worker after it.
        let (name, result) = joined.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
        let Running { goal, mark, is_outdated, was_restricted, .. } =
            self.running.remove(&name).expect("each task has an entry");
        let is_deletion = matches!(goal, Goal::Delete);
        let ended = match result {
            Ok(round) => self.commit_last_step(round, goal, was_restricted).await,
            Err(error) => Err(error),
        };
        match ended {
            Err(error) => {
                self.record_failure(&name, &error.to_string());
                None
            }
            // The primary may have another bucket with this name.
            Ok(()) if is_deletion => Some(name),
            Ok(()) if is_outdated => {
                self.buckets.insert(name.clone(), Backlog { equal_at: mark, problems: Vec::new() });
                Some(name)
            }
            Ok(()) => {
                self.buckets.remove(&name);
                None
            }
        }
    }

    async fn commit_last_step(&self, round: Round, goal: Goal, was_restricted: bool) -> Result<()> {
        let Goal::Equal(peer_bucket, head, mut settings) = goal else { return round.end(RoundStep::Delete).await };
        let view = self.standby.view().await?;
        let own = settings::bucket(&view, round.bucket, BucketRow::require(&view, &round.bucket)?)?;
        drop(view);
        // If the access settings have changed since the round began, keep those that were copied meanwhile.
        let is_current = self.catalog.buckets.get(&peer_bucket).is_some_and(|newest| {
            newest.permissions() == settings.permissions() && newest.is_owner_only == settings.is_owner_only
        });
        if (was_restricted || !is_current) && self.standby.has_version_13() {
            settings.configs.retain(|config| !ConfigKind::PERMISSIONS.contains(&config.kind()));
            settings.configs.extend(own.permissions());
            settings.is_owner_only = own.is_owner_only;
        }
        let new_settings = if own == *settings { None } else { Some(settings) };
        round.end(RoundStep::Finish(peer_bucket, head.changed, new_settings)).await
    }
}
