//! Handlers that pair two sites and change their roles, and the rule that only a site key administers a standby.

use core::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::standby::{
    AllowRequest, FollowRequest, PairingResult, PromoteRequest, RemoveStandbyRequest, StandbySettings, StandbyStatus,
};
use cairn_admin_api::api::verdict::SafetyLevel;
use cairn_admin_api::format::problem::of_key_usage;
use cairn_admin_api::{ApiError, Empty, ErrorCode};
use cairn_iam::SecretCipher;
use cairn_identity::Caller;
use cairn_metadata::View;
use cairn_standby::{FollowPlan, Invitation, Standby};
use cairn_state_machine::Row;
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::standby::{PeerAddress, Site};

use crate::api_error::{AdminError, Result, commit, invalid, not_found, unavailable};
use crate::config::credentials::{Credentials, new_site_key};
use crate::kms::{self, Kms};
use crate::status::{StatusService, for_operator};

const KEEP_SECONDS_DEFAULT: u64 = 7 * 86_400;

/// How long a forced promotion waits for all buckets to accept writes.
const UNDO_WAIT: Duration = Duration::from_secs(5);

fn require(is_allowed: bool, reason: impl Display) -> Result<()> {
    if is_allowed { Ok(()) } else { Err(AdminError(ApiError::new(ErrorCode::AccessDenied, reason))) }
}

/// Requires a site key. All other credentials exist at both sites, so an attacker at the other site has them too.
pub(super) fn require_site_key(caller: &Caller, action: &str) -> Result<()> {
    let is_site_key = caller.principal.is_root() && caller.principal.key().is_some_and(|key| key.is_site_key.is_some());
    require(
        is_site_key,
        format_args!("only the site key can {action}; it is in site-key.json in the server's state directory"),
    )
}

/// For a request that may change something: requires a site key if this site is not the primary. A stale `view` suffices, because
/// the gateway has just waited for the local rows to catch up.
pub(super) fn check_role(view: &View, caller: &Caller) -> Result<()> {
    match Site::write_refusal(view)? {
        Some(refusal) => require_site_key(caller, &format!("administer this site ({refusal})")),
        None => Ok(()),
    }
}

/// Authorizes a pairing, and generates a site key if there is none. The response has the key's secret only if it is new.
async fn authorize_pairing(standby: &Standby, caller: &Caller) -> Result<PairingResult> {
    require(
        caller.principal.is_root() && caller.principal.session().is_none(),
        "pairing gives another site access to everything, and needs a permanent root key",
    )?;
    let view = standby.deps.client.read().await?;
    // Pairing again can shorten how long received history is kept, so only the site key may do it while there is such history.
    if HistoryRow::all(&view)?.iter().any(|(_, history)| history.keeps_received()) {
        require_site_key(caller, "pair a site that keeps received history")?;
    }
    let key = match Credentials::site_key(&view, &SecretCipher::new(&standby.deps.cluster_secret))? {
        Some(existing) => Credentials { secret_key: String::new(), ..existing },
        None => Credentials::generate(&*standby.deps.entropy),
    };
    Ok(PairingResult { site_access_key: key.access_key, site_secret_key: key.secret_key, ..PairingResult::default() })
}

fn generated_key(result: &PairingResult) -> Option<(&str, &str)> {
    Some((&*result.site_access_key, &*result.site_secret_key)).filter(|(_, secret)| !secret.is_empty())
}

pub(super) async fn get(standby: Arc<Standby>, _: Empty) -> Result<StandbyStatus> {
    let status = crate::status::standby::read(&standby.deps.client.read().await?, standby.deps.clock.wall())?;
    status.ok_or_else(|| not_found("this site is not paired; see `cairn standby --help`"))
}

pub(super) async fn allow(standby: Arc<Standby>, caller: Caller, request: AllowRequest) -> Result<PairingResult> {
    let AllowRequest { url, own_url, ca_pem, keep_seconds } = request;
    let result = authorize_pairing(&standby, &caller).await?;
    let earlier = Site::read(&standby.deps.client.read_stale())?.map(|site| site.keep);
    let keep = keep_seconds.or(earlier).unwrap_or(KEEP_SECONDS_DEFAULT);
    let token = standby.allow(PeerAddress { url, ca_pem }, own_url, keep, generated_key(&result)).await?;
    Ok(PairingResult { token: Some(token), ..result })
}

pub(super) async fn follow(standby: Arc<Standby>, caller: Caller, request: FollowRequest) -> Result<PairingResult> {
    let (FollowPlan { missing_master_keys, unshared_master_keys, unsent, partly_listed }, result) = match request {
        FollowRequest { token: Some(token), url, ca_pem, keep_seconds, dry_run: false } => {
            let mut invitation = Invitation::parse(&token).map_err(invalid)?;
            invitation.url = url.unwrap_or(invitation.url);
            let result = authorize_pairing(&standby, &caller).await?;
            let keep = keep_seconds.unwrap_or(KEEP_SECONDS_DEFAULT);
            (standby.join(invitation, ca_pem, keep, generated_key(&result)).await?, result)
        }
        FollowRequest { token: None, url: None, ca_pem: None, keep_seconds: None, dry_run } => {
            get(standby.clone(), Empty {}).await?;
            require_site_key(&caller, "make this site follow")?;
            (standby.follow(dry_run).await?, PairingResult::default())
        }
        _ => return Err(invalid("settings need a token, and a dry run cannot have one; see `cairn standby set`")),
    };
    Ok(PairingResult { missing_master_keys, unshared_master_keys, unsent, partly_listed, ..result })
}

pub(super) async fn promote(
    (standby, service, kms): (Arc<Standby>, Arc<StatusService>, Arc<Kms>),
    request: PromoteRequest,
) -> Result<StandbyStatus> {
    if !request.force {
        let status = for_operator(&service).await?;
        let refusal =
            |reason| invalid(format!("the sites cannot switch now, because this one {reason}; see `cairn status`"));
        let verdict = status.verdict();
        if verdict.level >= SafetyLevel::MayBeUnreadable {
            return Err(refusal("cannot read all of its data"));
        }
        if verdict.findings.iter().any(|finding| finding.level == SafetyLevel::Unknown) {
            return Err(refusal("is still checking its data"));
        }
        if status.capacity.is_full() {
            return Err(refusal("is full"));
        }
        // Sites that encrypt nothing need not share their master keys. Finding the keys in use reads all metadata.
        if standby.lacks_a_master_key().await? {
            let usage = kms::usage::of_local_rows(&kms).await?;
            if let Some(problem) = of_key_usage(&kms::get(kms, Empty {}).await?, &usage).first() {
                return Err(invalid(format!(
                    "the sites cannot switch now, because {}. {}",
                    problem.message, problem.next
                )));
            }
        }
    }
    let mut applied = standby.deps.client.watch_applied();
    let incomplete = get(standby.clone(), Empty {}).await?.incomplete;
    standby.promote(request.force).await?;
    let deadline = tokio::time::Instant::now() + UNDO_WAIT;
    loop {
        let status = get(standby.clone(), Empty {}).await?;
        if status.read_only.is_empty()
            || !matches!(tokio::time::timeout_at(deadline, applied.changed()).await, Ok(Ok(())))
        {
            return Ok(StandbyStatus { incomplete: if request.force { incomplete } else { Vec::new() }, ..status });
        }
    }
}

pub(super) async fn set(standby: Arc<Standby>, caller: Caller, request: StandbySettings) -> Result<StandbyStatus> {
    get(standby.clone(), Empty {}).await?;
    require_site_key(&caller, "change these settings")?;
    standby.configure(request.url, request.ca_pem, request.keep_seconds).await?;
    if request.new_site_key {
        let cipher = SecretCipher::new(&standby.deps.cluster_secret);
        let replace = new_site_key(&*standby.deps.entropy, &cipher).map_err(unavailable)?;
        commit(&standby.deps.client, vec![replace]).await?;
    }
    get(standby, Empty {}).await
}

pub(super) async fn remove(standby: Arc<Standby>, request: RemoveStandbyRequest) -> Result<StandbyStatus> {
    get(standby.clone(), Empty {}).await?;
    standby.remove(request.force).await?;
    get(standby, Empty {}).await
}
