//! The commands of an operator at a paired site: following again, and promotion.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_jobs::catalog;
use cairn_state_machine::operation::StandbyChange;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow};
use cairn_state_machine::rows::change::end_of;
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::role::{RoleEvent, SiteRole};
use cairn_state_machine::rows::standby::{Pairing, PeerAddress, PeerRow, Site, Tokens};
use cairn_state_machine::{Operation, Row};
use tokio::time::{Instant, sleep};

use crate::error::{invalid_response, refused};
use crate::job::{CLOSE_LAG, ROLE_INTERVAL, SWITCH_TIMEOUT};
use crate::protocol::{Header, Overview, Request, Response, SwitchObstacle};
use crate::round::newest_base;
use crate::{Result, Standby, paired_site, versions};

/// The most changed keys that a plan lists, over all buckets.
const LISTED_KEYS_MAX: usize = 2000;

#[derive(Debug, Default)]
pub struct FollowPlan {
    /// The primary's master keys that this node lacks.
    pub missing_master_keys: Vec<String>,
    /// This node's master keys that the primary lacks.
    pub unshared_master_keys: Vec<String>,
    /// The buckets with changes that the new primary never received, each with the changed keys.
    /// A snapshot of each is taken before the primary's state replaces it.
    pub unsent: BTreeMap<String, BTreeSet<String>>,
    /// The buckets in `unsent` whose changed keys are too many to list, or are not known.
    pub partly_listed: BTreeSet<String>,
}

impl Standby {
    pub(crate) fn plan(&self, primary: &Overview) -> FollowPlan {
        let own = self.master_keys();
        let difference = |keys: &[(String, String)], others: &[_]| {
            keys.iter().filter(|key| !others.contains(*key)).map(|(name, _)| name.clone()).collect()
        };
        FollowPlan {
            missing_master_keys: difference(&primary.master_keys, &own),
            unshared_master_keys: difference(&own, &primary.master_keys),
            ..FollowPlan::default()
        }
    }

    async fn describe_primary(&self) -> Result<(Header, Overview)> {
        let (header, Response::Overview(overview), _) = self.call(&Request::Describe).await? else {
            return Err(invalid_response());
        };
        Ok((header, overview))
    }

    /// Makes a fenced site the standby of the other one.
    pub async fn follow(&self, is_dry_run: bool) -> Result<FollowPlan> {
        self.call(&Request::Hello).await?;
        let view = self.view().await?.into_rows_only();
        let site = paired_site(&view)?;
        if site.state.role != SiteRole::Fenced {
            return Err(refused("only a fenced site needs this command; see `cairn standby status`"));
        }
        let (mut header, overview) = self.describe_primary().await?;
        let tokens_agree = site.tokens.agree_with(&header.tokens);
        let mut plan = self.plan(&overview);
        let mut room = LISTED_KEYS_MAX;
        for (id, row) in BucketRow::all(&view)? {
            let tracking = HistoryRow::get(&view, &id)?.and_then(|history| history.tracking).unwrap_or_default();
            let base = if tokens_agree { newest_base(&site, &tracking, overview.bases.get(&id)) } else { None };
            if (!tokens_agree || tracking.may_have_unsent(site.tokens.epoch, base))
                && BucketLedgerRow::require(&view, &id)?.versions > 0
            {
                let (mut keys, mut is_complete) = (BTreeSet::new(), false);
                if let Some(base) = base
                    && let Some(changes) = versions::changes(&view, id, end_of(base.local), tracking.changed)?
                {
                    is_complete = changes.len() < versions::PAGE_KEYS && changes.len() <= room;
                    keys.extend(changes.into_iter().take(room).map(|(_, change)| change.key.as_str().to_owned()));
                    room -= keys.len();
                }
                if !is_complete {
                    plan.partly_listed.insert(row.name.to_string());
                }
                plan.unsent.insert(row.name.to_string(), keys);
            }
        }
        if is_dry_run {
            return Ok(plan);
        }
        if !tokens_agree {
            header = self.call(&Request::Diverge(header.tokens.epoch)).await?.0;
            if header.tokens.epoch == site.tokens.epoch {
                return Err(invalid_response());
            }
        }
        let tokens = Tokens { previous: None, ..header.tokens };
        let follow = StandbyChange::Role(Some(Site { tokens, ..site }.fence()), RoleEvent::Follow);
        self.change([StandbyChange::SetTokens(site.fence(), tokens), follow]).await?;
        Ok(plan)
    }

    pub async fn configure(&self, url: Option<String>, ca_pem: Option<String>, keep: Option<u64>) -> Result<()> {
        let view = self.view().await?.into_rows_only();
        paired_site(&view)?;
        let before = PeerRow::require(&view, &())?.address;
        let address = PeerAddress { url: url.unwrap_or(before.url), ca_pem: ca_pem.or(before.ca_pem) };
        self.connections(&address)?;
        let mut changes = vec![StandbyChange::SetAddress(address)];
        if let Some(keep) = keep {
            changes.push(StandbyChange::SetKeep(keep));
        }
        self.change(changes).await
    }

    /// Ends the pairing. A forced promotion goes into the same log entry, because the other site could otherwise fence this one again.
    pub async fn remove(&self, is_forced: bool) -> Result<()> {
        let is_paired = Site::read(&self.view().await?)?.is_some_and(|site| site.pairing == Pairing::Paired);
        let [pause, force] = forced_promotion();
        let mut operations = Vec::new();
        if is_forced {
            operations.push(pause);
            if is_paired {
                operations.push(force);
            }
        }
        operations.push(Operation::Standby(Box::new(StandbyChange::Remove)));
        self.commit(operations).await
    }

    /// Returns when this site is the primary.
    pub async fn promote(&self, is_forced: bool) -> Result<()> {
        let site = paired_site(&self.view().await?)?;
        match site.state.role {
            SiteRole::Primary if is_forced && site.pairing == Pairing::Paired => {
                return Err(refused(
                    "this site is already the primary. If the other site was promoted too, this one is fenced when they reach each \
                     other; to reverse that promotion, repeat the command then",
                ));
            }
            SiteRole::Primary => return Ok(()),
            _ if is_forced => return self.commit(forced_promotion()).await,
            SiteRole::Stopped | SiteRole::Fenced => {
                return Err(refused("this site is not a standby; see `cairn standby status`"));
            }
            SiteRole::Standby | SiteRole::Candidate => self.check_switch().await?,
        }
        self.change([StandbyChange::Role(None, RoleEvent::Promote)]).await?;
        let deadline = Instant::now() + 2 * SWITCH_TIMEOUT;
        while Instant::now() < deadline {
            let role = paired_site(&self.view().await?)?.state.role;
            match role {
                SiteRole::Candidate => sleep(ROLE_INTERVAL).await,
                SiteRole::Primary => return Ok(()),
                _ => break,
            }
        }
        Err(refused(
            "the switch did not finish; the other site accepts writes again once it hears of that. See `cairn standby status`",
        ))
    }

    async fn describe_for_switch(&self) -> Result<(Header, Overview)> {
        self.describe_primary()
            .await
            .map_err(|error| refused(format_args!("{error}. If the primary is lost, use --force")))
    }

    /// Whether this site is a standby, and the primary has a master key that this node lacks.
    pub async fn lacks_a_master_key(&self) -> Result<bool> {
        if !paired_site(&self.view().await?)?.state.role.receives() {
            return Ok(false);
        }
        let (_, overview) = self.describe_for_switch().await?;
        Ok(!self.plan(&overview).missing_master_keys.is_empty())
    }

    async fn check_switch(&self) -> Result<()> {
        let (primary, overview) = self.describe_for_switch().await?;
        let own = self.link(&self.view().await?)?.header;
        let obstacle = if own.is_first_copy || Duration::from_millis(own.lag_ms) > CLOSE_LAG {
            "this site has not caught up; see `cairn standby status`"
        } else if own.machine_version != primary.machine_version {
            "the sites have different releases; finish the upgrade of both"
        } else if overview.obstacle == Some(SwitchObstacle::Job) {
            "the primary is rewinding or forking a bucket"
        } else if overview.obstacle == Some(SwitchObstacle::UncertainDates) {
            "the primary's time is uncertain, so object locks could end early here; if that lasts for more than a minute, run the \
             `cairn raft confirm-clock` command that `cairn status --verbose` shows at the primary. After a downtime, that is \
             `cairn raft confirm-clock --was-off`"
        } else if let Err(error) = self.call(&Request::CallBack).await {
            &format!("the primary cannot reach this site ({error})")
        } else {
            return Ok(());
        };
        Err(refused(format_args!("the sites cannot switch now, because {obstacle}")))
    }
}

/// Also pauses expiration: an intruder at the other site may have added lifecycle rules that would now delete the only copy.
fn forced_promotion() -> [Operation; 2] {
    let pause = Operation::PauseJob(catalog::EXPIRATION.name.to_owned(), true);
    [pause, Operation::Standby(Box::new(StandbyChange::Role(None, RoleEvent::Force)))]
}
