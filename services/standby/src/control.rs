//! The commands of an operator: pairing, following again, and promotion.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cairn_core::LogIndex;
use cairn_jobs::catalog;
use cairn_metadata::View;
use cairn_state_machine::operation::StandbyChange;
use cairn_state_machine::row::{read_cbor, write_cbor};
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget, BucketBackup};
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow};
use cairn_state_machine::rows::change::end_of;
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::identity::EntityRow;
use cairn_state_machine::rows::migration::MigrationRow;
use cairn_state_machine::rows::profile::ProfileRow;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::role::{RoleEvent, RoleState, SiteRole};
use cairn_state_machine::rows::standby::{Pairing, PeerAddress, PeerRow, Site, SyncReport, Tokens};
use cairn_state_machine::{Operation, Row};
use minicbor::{Decode, Encode};
use tokio::time::{Instant, sleep};

use crate::error::{StandbyError, invalid_response, refused, unavailable};
use crate::job::{CLOSE_LAG, ROLE_INTERVAL, SWITCH_TIMEOUT};
use crate::protocol::{Header, Overview, Request, Response, SwitchObstacle};
use crate::round::newest_base;
use crate::{Result, Standby, paired_site, versions};

const INVITATION_PREFIX: &str = "cairn-standby-";

/// How many changed keys of each bucket a plan names.
const SAMPLE_KEYS: usize = 5;

/// The contents of the pairing token, which `cairn standby allow` prints and `cairn standby follow` reads.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct Invitation {
    /// The URL at which the standby reaches the primary.
    #[n(0)]
    pub url: String,
    #[n(1)]
    secret: minicbor::bytes::ByteArray<32>,
}

cairn_core::opaque_debug!(Invitation);

impl Invitation {
    pub fn parse(text: &str) -> Result<Self> {
        let bytes = text.trim().strip_prefix(INVITATION_PREFIX).and_then(|text| URL_SAFE_NO_PAD.decode(text).ok());
        bytes
            .and_then(|bytes| read_cbor(&bytes).ok())
            .ok_or_else(|| refused("this is not a complete token of `cairn standby allow`"))
    }
}

#[derive(Debug, Default)]
pub struct FollowPlan {
    /// The primary's master keys that this node lacks.
    pub missing_master_keys: Vec<String>,
    /// This node's master keys that the primary lacks.
    pub unshared_master_keys: Vec<String>,
    /// The buckets with changes that the new primary never received, each with a sample of the changed keys, if those are known.
    /// A snapshot of each is taken before the primary's state replaces it.
    pub unsent: BTreeMap<String, BTreeSet<String>>,
}

/// Refuses to pair a site whose features cannot be combined with a standby. After pairing, the state machine refuses those
/// features.
fn check_pairable(view: &View) -> Result<()> {
    let is_paired = Site::read(view)?.is_some_and(|site| site.pairing == Pairing::Paired);
    let is_recovering = RecoveryRow::unfinished(view)?.is_some();
    let is_migrating = MigrationRow::all(view)?.iter().any(|(_, row)| !row.state.has_ended());
    let has_remote_class = ProfileRow::all(view)?.iter().any(|(_, row)| row.is_remote());
    let has_excluded_bucket = !BucketBackup::Excluded.buckets(view)?.is_empty();
    let reason = if is_paired {
        "it is paired already, and a site can have only one peer; a primary can run `cairn standby rm`, and any other site must start empty"
    } else if is_recovering {
        "a recovery or restore is unfinished; see `cairn recover status`"
    } else if is_migrating {
        "a migration is running; see `cairn migrate finish`"
    } else if has_remote_class {
        "it has a remote storage class"
    } else if has_excluded_bucket {
        "a bucket is excluded from its backup; see `cairn backup include`"
    } else {
        return Ok(());
    };
    Err(refused(format_args!("this site cannot be paired, because {reason}")))
}

impl Standby {
    fn new_pair(&self, role: SiteRole, address: PeerAddress, secret: &[u8; 32], keep: u64) -> Result<(Site, PeerRow)> {
        self.connections(&address)?;
        let is_primary = role == SiteRole::Primary;
        let entropy = &self.deps.entropy;
        let site = Site {
            pairing: if is_primary { Pairing::Invited } else { Pairing::Paired },
            state: RoleState { role, term: 1 },
            has_odd_terms: is_primary,
            tokens: Tokens {
                epoch: entropy.next_u64(),
                current: entropy.next_u64(),
                previous: None,
                has_diverged: false,
            },
            hold: LogIndex(0),
            keep,
            settings_changed: LogIndex(0),
        };
        let report = SyncReport { synced: self.deps.clock.wall(), is_first_copy: true, problem: None };
        Ok((site, PeerRow { address, encrypted_key: self.encrypt_key(secret), report }))
    }

    /// The changes that begin a pairing. `site_key` is the id and the secret of a new site key, if the site has none yet.
    fn pair(&self, site: Site, peer: PeerRow, site_key: Option<(&str, &str)>) -> Result<Vec<StandbyChange>> {
        let mut changes = vec![StandbyChange::Pair(site, peer)];
        if let Some((id, secret)) = site_key {
            changes.push(StandbyChange::PutSiteKey(id.to_owned(), self.encrypt_secret(id, secret)?));
        }
        Ok(changes)
    }

    /// Returns the pairing token for the other site. It replaces any earlier token that has not been used.
    pub async fn allow(
        &self,
        address: PeerAddress,
        own_url: String,
        keep: u64,
        site_key: Option<(&str, &str)>,
    ) -> Result<String> {
        check_pairable(&self.view().await?)?;
        self.connections(&PeerAddress { url: own_url.clone(), ca_pem: None })?;
        let secret = self.random();
        let (site, peer) = self.new_pair(SiteRole::Primary, address, &secret, keep)?;
        self.change(self.pair(site, peer, site_key)?).await?;
        let mut bytes = Vec::new();
        write_cbor(&Invitation { url: own_url, secret: secret.into() }, &mut bytes);
        Ok(format!("{INVITATION_PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes)))
    }

    /// Makes this empty site a standby. The first pass then retires the root keys that the primary does not have.
    pub async fn join(
        &self,
        invitation: Invitation,
        ca_pem: Option<String>,
        keep: u64,
        site_key: Option<(&str, &str)>,
    ) -> Result<FollowPlan> {
        let view = self.view().await?.into_rows_only();
        check_pairable(&view)?;
        if !BucketRow::page(&view, None, 1)?.is_empty() || EntityRow::page(&view, None, 2)?.len() > 1 {
            return Err(refused("a new standby must be empty, but this site has buckets, users or policies"));
        }
        // The backup might be in a bucket of the primary. Enabling it afterwards checks that.
        if BackupRow::of(&view, BackupTarget::External)?.enabled {
            return Err(refused(
                "a new standby cannot have an external backup yet; disable it, and enable it afterwards",
            ));
        }
        // Mix this site's cluster secret into the pair's key. If a response is lost, this site can then derive the same key and
        // repeat the command, but another site that has the token cannot.
        let secret = blake3::derive_key(
            "cairn 2027 key of a pair v1",
            &[&invitation.secret[..], &*self.deps.cluster_secret].concat(),
        );
        let (site, peer) =
            self.new_pair(SiteRole::Standby, PeerAddress { url: invitation.url, ca_pem }, &secret, keep)?;
        let mut link = self.link_of(&site, peer.clone())?;
        // Try the pair's key first, which works if the primary has accepted an earlier attempt. Otherwise use the token's.
        let mut described = self.exchange(&link, &Request::Describe).await;
        let mut is_accepted = true;
        if let Err(StandbyError::Refused(_)) = described {
            *link.key.secret = invitation.secret.into();
            described = self.exchange(&link, &Request::Describe).await;
            is_accepted = false;
        }
        let (header, overview) = match described {
            Ok((header, Response::Overview(overview), _)) if header.state.term == site.state.term => (header, overview),
            Err(StandbyError::Unavailable(reason)) => {
                return Err(refused(format_args!("{reason}; if the primary has another address, use --url")));
            }
            _ => {
                return Err(refused(format_args!(
                    "{} does not accept this token; it was used or replaced, or is from another site",
                    link.address.url
                )));
            }
        };
        let tokens = Tokens { previous: None, ..header.tokens };
        let changes = self.pair(Site { tokens, ..site }, peer, site_key)?;
        for (id, key) in self.keys(&view)?.into_iter().filter(|(_, key)| key.active) {
            if overview.root_keys.get(&id).is_some_and(|hash| blake3::hash(key.secret.as_bytes()) != *hash) {
                return Err(refused(format_args!(
                    "both sites have a root key {id}, with different secrets; give this site's key another id or the same secret"
                )));
            }
        }
        if !is_accepted && self.exchange(&link, &Request::Accept(secret)).await?.1 != Response::Done {
            return Err(unavailable("the primary could not record the pairing; repeat the command"));
        }
        self.change(changes).await?;
        Ok(self.plan(&overview))
    }

    fn plan(&self, primary: &Overview) -> FollowPlan {
        let own = self.master_keys();
        let difference = |keys: &[(String, String)], others: &[_]| {
            keys.iter().filter(|key| !others.contains(*key)).map(|(name, _)| name.clone()).collect()
        };
        FollowPlan {
            missing_master_keys: difference(&primary.master_keys, &own),
            unshared_master_keys: difference(&own, &primary.master_keys),
            unsent: BTreeMap::new(),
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
        for (id, row) in BucketRow::all(&view)? {
            let tracking = HistoryRow::get(&view, &id)?.and_then(|history| history.tracking).unwrap_or_default();
            let base = if tokens_agree { newest_base(&site, &tracking, overview.bases.get(&id)) } else { None };
            if (!tokens_agree || tracking.may_have_unsent(site.tokens.epoch, base))
                && BucketLedgerRow::require(&view, &id)?.versions > 0
            {
                let mut sample = BTreeSet::new();
                if let Some(base) = base
                    && let Some(changes) = versions::changes(&view, id, end_of(base.local), tracking.changed)?
                {
                    for (_, change) in changes.into_iter().take(SAMPLE_KEYS) {
                        sample.insert(change.key.as_str().to_owned());
                    }
                }
                plan.unsent.insert(row.name.to_string(), sample);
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

    async fn check_switch(&self) -> Result<()> {
        let described = self.describe_primary().await;
        let (primary, overview) =
            described.map_err(|error| refused(format_args!("{error}. If the primary is lost, use --force")))?;
        let own = self.link(&self.view().await?)?.header;
        let obstacle = if own.is_first_copy || Duration::from_millis(own.lag_ms) > CLOSE_LAG {
            "this site has not caught up; see `cairn standby status`"
        } else if own.machine_version != primary.machine_version {
            "the sites have different releases; finish the upgrade of both"
        } else if overview.obstacle == Some(SwitchObstacle::Job) {
            "the primary is rewinding or forking a bucket"
        } else if overview.obstacle == Some(SwitchObstacle::UncertainDates) {
            "the primary's time is uncertain, so object locks could end early here; wait a minute, or follow the advice of `cairn status` at the primary"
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
