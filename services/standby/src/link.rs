//! Sends requests to the other site, and acts on the role and the lag in each message from it.

use std::time::Duration;

use bytes::Bytes;
use cairn_core::WallTime;
use cairn_http_client::{HttpClient, HttpError, Reach, Trust};
use cairn_iam::secrets;
use cairn_metadata::View;
use cairn_state_machine::Row;
use cairn_state_machine::operation::StandbyChange;
use cairn_state_machine::rows::role::{RoleEvent, SiteRole};
use cairn_state_machine::rows::standby::{Pairing, PeerAddress, PeerRow, RolledBack, Site, SyncReport};
use http::StatusCode;
use minicbor::bytes::ByteVec;
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

use crate::error::{invalid_response, primary_is_newer, refused, unavailable};
use crate::protocol::{Header, NO_REQUEST, PASS_HEADER, PATH, PairKey, RESPONSE_BYTES_MAX, Request, Response};
use crate::{Result, Standby, paired_site};

const SHORT_TIMEOUT: Duration = Duration::from_secs(20);

/// A request fails when nothing has arrived for this long, and its connection is replaced.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// The limit for a response that keeps arriving. It is enough for all concurrent transfers on a link of 300 kbit/s.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3600);

/// How long a primary that starts waits to hear whether it has been replaced.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const START_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The primary records a new lag only if it differs by this much.
const LAG_STEP_MS: u64 = 500;

const PROBLEM_CHARACTERS_MAX: usize = 2000;

/// What a request to the other site needs: that site's address, the pair's key, and the header with this site's state.
pub(crate) struct Link {
    pub address: PeerAddress,
    pub key: PairKey,
    pub header: Header,
}

impl Standby {
    fn storage_key(&self) -> Zeroizing<[u8; 32]> {
        blake3::derive_key("cairn 2027 keys of paired sites v1", &*self.deps.cluster_secret).into()
    }

    pub(crate) fn encrypt_key(&self, secret: &[u8; 32]) -> ByteVec {
        secrets::encrypt(&self.storage_key(), &[], secret, &*self.deps.entropy).into()
    }

    pub(crate) fn random(&self) -> [u8; 32] {
        let mut bytes = [0; 32];
        self.deps.entropy.fill(&mut bytes);
        bytes
    }

    pub(crate) fn link(&self, view: &View) -> Result<Link> {
        self.link_of(&paired_site(view)?, PeerRow::require(view, &())?)
    }

    pub(crate) fn link_of(&self, site: &Site, PeerRow { address, encrypted_key, report }: PeerRow) -> Result<Link> {
        let secret =
            secrets::decrypt(&self.storage_key(), &[], &encrypted_key).ok().and_then(|it| it[..].try_into().ok());
        let secret =
            secret.ok_or_else(|| refused("the key of the pair cannot be decrypted with this cluster secret"))?;
        let header = Header {
            machine_version: self.deps.client.machine_version(),
            state: site.state,
            tokens: site.tokens,
            lag_ms: report.lag(self.deps.clock.wall()).as_millis() as u64,
            is_first_copy: report.is_first_copy,
            problem: report.problem,
            rolled_back: report.rolled_back,
        };
        Ok(Link { address, key: PairKey { secret: Zeroizing::new(secret), has_odd_terms: site.has_odd_terms }, header })
    }

    /// Returns the cached HTTP client for `address`, or creates one. Fails if the address is invalid.
    pub(crate) fn connections(&self, address: &PeerAddress) -> Result<HttpClient> {
        let mut cached = self.connections.lock();
        if let Some((_, client)) = cached.as_ref().filter(|(known, _)| known == address) {
            return Ok(client.clone());
        }
        let is_bare = |uri: &http::Uri| uri.path() == "/" && !address.url.contains(['@', '?', '#']);
        let client = match address.url.parse().ok().filter(is_bare).as_ref().and_then(http::Uri::scheme_str) {
            Some("http") => HttpClient::with_tls(Trust::plaintext(), Reach::Any),
            Some("https") => HttpClient::new(address.ca_pem.as_deref(), Reach::Any).map_err(refused)?,
            _ => return Err(refused("the URL of a site is that of its S3 endpoint: http[s]://HOST[:PORT]")),
        };
        Ok(cached.insert((address.clone(), client.with_silence_max(SILENCE_MAX))).1.clone())
    }

    pub(crate) async fn exchange(
        &self,
        link: &Link,
        request: &Request,
        bytes_max: usize,
    ) -> Result<(Header, Response, Bytes)> {
        let (url, salt) = (link.address.url.trim_end_matches('/'), self.random());
        let limit = match request {
            Request::Poll { .. }
            | Request::Keys(..)
            | Request::Versions(..)
            | Request::Manifest(_)
            | Request::Extents { .. } => TRANSFER_TIMEOUT,
            _ => SHORT_TIMEOUT,
        };
        let body = link.key.encrypt((&salt, &NO_REQUEST), &link.header, request, &[]);
        let request = http::Request::post(format!("{url}{PATH}")).header(PASS_HEADER, link.key.pass().to_string());
        let request = request.body(body.into()).map_err(refused)?;
        let response = match &self.deps.transport {
            Some(transport) => {
                timeout(SILENCE_MAX, transport.send(request)).await.unwrap_or(Err(HttpError::Timeout(SILENCE_MAX)))
            }
            None => self.connections(&link.address)?.send(request, limit, bytes_max).await,
        };
        if let Err(HttpError::Timeout(_)) = response {
            // Whatever has dropped this connection has probably dropped the idle ones too.
            *self.connections.lock() = None;
        }
        let response = response.map_err(|error| unavailable(format_args!("{url} cannot be reached: {error}")))?;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::FORBIDDEN => {
                return Err(refused(format_args!(
                    "{url} does not have the key of this pair; if the address is wrong, see `cairn standby set --help`"
                )));
            }
            status => return Err(unavailable(format_args!("{url} has responded with {status}"))),
        }
        let (key, body) = (link.key.clone(), response.into_body());
        self.objects().pool().run(body.len(), move || key.decrypt(&salt, body)).await.ok_or_else(invalid_response)
    }

    /// Sends a request to the paired site.
    pub(crate) async fn call(&self, request: &Request) -> Result<(Header, Response, Bytes)> {
        self.call_within(request, RESPONSE_BYTES_MAX).await
    }

    pub(crate) async fn call_within(&self, request: &Request, bytes_max: usize) -> Result<(Header, Response, Bytes)> {
        let link = self.link(&self.view().await?)?;
        let (header, response, data) = self.exchange(&link, request, bytes_max).await?;
        self.observe(&header, true).await?;
        match response {
            Response::Failed(reason) => Err(refused(format_args!("{}: {reason}", link.address.url))),
            // A primary of release 0.3.0 does not refuse an earlier version itself.
            _ if header.machine_version > link.header.machine_version && *request != Request::Hello => {
                Err(primary_is_newer())
            }
            response => Ok((header, response, data)),
        }
    }

    /// Acts on the other site's role and lag. Call it for every message, before anything else is done with the message.
    pub(crate) async fn observe(&self, peer: &Header, is_response: bool) -> Result<()> {
        let view = self.view().await?;
        let (site, mut before) = (paired_site(&view)?, PeerRow::require(&view, &())?.report);
        if site.pairing != Pairing::Paired {
            return Ok(());
        }
        if is_response && peer.state.role != SiteRole::Primary && before.has_two_primaries.take().is_some() {
            self.change([StandbyChange::Report(before.clone())]).await?;
        }
        let event = RoleEvent::Peer(peer.state);
        if let Some(next) = site.state.after(event, site.has_odd_terms) {
            if next.role == SiteRole::Fenced {
                *self.superseded.lock() = Some(site.state);
            }
            self.change([StandbyChange::Role(None, event)]).await?;
            tracing::warn!(role = ?next.role, term = next.term, "a message from the other site has changed the role of this one");
        } else if !is_response {
            // Ignore the lag in a request, because the request may be a replay.
        } else if (site.state.role, peer.state.role) == (SiteRole::Standby, SiteRole::Standby) {
            // A site has gone back to the time before its promotion.
            let older = if site.state.term < peer.state.term { RolledBack::This } else { RolledBack::Other };
            if self.has_version_13() && site.state.term != peer.state.term && before.rolled_back != Some(older) {
                self.change([StandbyChange::Report(SyncReport { rolled_back: Some(older), ..before })]).await?;
            }
        } else if (site.state.role, peer.state.role) == (SiteRole::Primary, SiteRole::Primary) {
            // The other site has seen this site's higher term in the request, and has not stepped down.
            let problem = "the other site is still a primary, because it has ended the pairing or cannot write its log";
            let has_two_primaries = self.has_version_13().then_some(true);
            let report = SyncReport { problem: Some(problem.to_owned()), has_two_primaries, ..before.clone() };
            if report != before {
                tracing::warn!("the other site is still a primary; send clients to only one of the sites");
                self.change([StandbyChange::Report(report)]).await?;
            }
        } else if site.state.role.sends() && peer.state.role == SiteRole::Fenced {
            let problem = Some("the other site is fenced, and its status says what to do".to_owned());
            let is_current = peer.state.term == site.state.term && self.has_version_13();
            let rolled_back = peer.rolled_back.filter(|_| is_current).map(RolledBack::reversed);
            let report = SyncReport { problem, rolled_back, ..before.clone() };
            if report != before {
                self.change([StandbyChange::Report(report)]).await?;
            }
        } else if site.state.role.sends() && peer.state.role.receives() && site.tokens.agree_with(&peer.tokens) {
            let synced = WallTime(self.deps.clock.wall().0.saturating_sub(peer.lag_ms));
            let problem = peer.problem.as_deref().map(shorten);
            if synced.0.abs_diff(before.synced.0) >= LAG_STEP_MS || problem != before.problem {
                self.change([StandbyChange::Report(SyncReport::new(synced, peer.is_first_copy, problem))]).await?;
            }
        }
        Ok(())
    }

    /// Whether this site has learned that it is no longer the primary, but has not been able to record that.
    pub fn is_superseded(&self) -> bool {
        let Some(state) = *self.superseded.lock() else { return false };
        paired_site(&self.deps.client.read_stale())
            .is_ok_and(|site| site.pairing == Pairing::Paired && site.state == state)
    }

    pub(crate) async fn report_problem(&self, problem: &str) -> Result<()> {
        let (before, problem) = (PeerRow::require(&self.view().await?, &())?.report, Some(shorten(problem)));
        if before.problem == problem {
            return Ok(());
        }
        tracing::warn!(problem, "the standby site cannot follow");
        self.change([StandbyChange::Report(SyncReport { problem, ..before })]).await
    }

    pub(crate) async fn call_back(&self) -> Result<()> {
        let called = timeout(SHORT_TIMEOUT / 2, Box::pin(self.call(&Request::Hello))).await;
        called.map_err(|_| unavailable("the other site does not respond"))?.map(drop)
    }

    pub(crate) async fn confirm_role(&self) {
        if !paired_site(&self.deps.client.read_stale())
            .is_ok_and(|site| site.is_primary() && site.pairing == Pairing::Paired)
        {
            return;
        }
        let contact = async {
            while self.call(&Request::Hello).await.is_err() {
                sleep(START_RETRY_DELAY).await;
            }
        };
        if timeout(START_TIMEOUT, Box::pin(contact)).await.is_err() {
            tracing::warn!("the standby site does not respond; this site continues as the primary");
        }
    }
}

pub(crate) fn shorten(problem: &str) -> String {
    problem.chars().filter(|character| !character.is_control()).take(PROBLEM_CHARACTERS_MAX).collect()
}
