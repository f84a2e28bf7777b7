//! Pairs two sites. The primary issues a token, and the standby presents it once.
//!
//! The token has a secret, which authenticates the sites to each other, and the primary's public key. The key of the pair comes
//! from an exchange of X25519 keys, so the token and a recording of the pairing do not reveal it. Each site derives its private
//! key from its cluster secret and the token. Any of its nodes can therefore continue a pairing that was interrupted.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cairn_core::LogIndex;
use cairn_metadata::View;
use cairn_state_machine::Row;
use cairn_state_machine::operation::StandbyChange;
use cairn_state_machine::row::{read_cbor, write_cbor};
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget, BucketBackup};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::identity::EntityRow;
use cairn_state_machine::rows::migration::MigrationRow;
use cairn_state_machine::rows::profile::ProfileRow;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::role::{RoleState, SiteRole};
use cairn_state_machine::rows::standby::{Pairing, PeerAddress, PeerRow, Site, SyncReport, Tokens};
use minicbor::bytes::ByteArray;
use minicbor::{Decode, Encode};
use x25519_dalek::{X25519_BASEPOINT_BYTES, x25519};

use crate::error::{StandbyError, refused, unavailable};
use crate::link::Link;
use crate::protocol::{Header, NO_REQUEST, Overview, PairKey, PublicKey, RESPONSE_BYTES_MAX, Request, Response};
use crate::{FollowPlan, Result, Standby};

const INVITATION_PREFIX: &str = "cairn-standby-";

/// How long a pairing token can be used.
pub const INVITATION_LIFETIME: Duration = Duration::from_secs(3600);

/// The contents of the pairing token, which `cairn standby allow` prints and `cairn standby follow` reads.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct Invitation {
    /// The URL at which the standby reaches the primary.
    #[n(0)]
    pub url: String,
    #[n(1)]
    secret: ByteArray<32>,
    /// `None` before version 13. The standby then sends the key of the pair, encrypted with `secret`.
    #[n(2)]
    public_key: Option<ByteArray<32>>,
    /// The primary's term. `None` stands for the first.
    #[n(3)]
    term: Option<u64>,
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
    fn private_key(&self, secret: &[u8; 32]) -> [u8; 32] {
        blake3::derive_key(
            "cairn 2027 private key of a pairing v1",
            &[&secret[..], &*self.deps.cluster_secret].concat(),
        )
    }

    fn public_key(&self, secret: &[u8; 32]) -> PublicKey {
        x25519(self.private_key(secret), X25519_BASEPOINT_BYTES)
    }

    fn agreed_key(&self, secret: &[u8; 32], other: PublicKey) -> [u8; 32] {
        blake3::derive_key("cairn 2027 key of a pair v2", &[*secret, x25519(self.private_key(secret), other)].concat())
    }

    /// Responds to the holder of a token that has not been used yet.
    pub(crate) async fn respond_to_invited(&self, view: &View, site: &Site, request: Request) -> Result<Response> {
        if PeerRow::require(view, &())?.report.lag(self.deps.clock.wall()) > INVITATION_LIFETIME {
            return Err(refused("the token has expired"));
        }
        let Link { key, header, .. } = self.link(view)?;
        let secret = match request {
            Request::Introduce(other) => {
                let agreed = PairKey { secret: self.agreed_key(&key.secret, other).into(), ..key };
                let message = agreed.encrypt((&self.random(), &NO_REQUEST), &header, &self.overview(view, site)?, &[]);
                return Ok(Response::Introduction(message.into()));
            }
            Request::Agree(other) => self.agreed_key(&key.secret, other),
            Request::Describe if !self.has_version_13() => return self.overview(view, site).map(Response::Overview),
            Request::Accept(secret) if !self.has_version_13() => secret,
            _ => return Err(refused("the invitation has not been accepted")),
        };
        self.change([StandbyChange::Accept(site.fence(), self.encrypt_key(&secret))]).await?;
        Ok(Response::Done)
    }

    fn new_pair(
        &self,
        state: RoleState,
        address: PeerAddress,
        secret: &[u8; 32],
        keep: u64,
    ) -> Result<(Site, PeerRow)> {
        self.connections(&address)?;
        let is_primary = state.role == SiteRole::Primary;
        let entropy = &self.deps.entropy;
        let site = Site {
            pairing: if is_primary { Pairing::Invited } else { Pairing::Paired },
            state,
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
            forced: None,
            handed_over: None,
        };
        let report = SyncReport::new(self.deps.clock.wall(), true, None);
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
        let view = self.view().await?.into_rows_only();
        check_pairable(&view)?;
        self.connections(&PeerAddress { url: own_url.clone(), ca_pem: None })?;
        let secret = self.random();
        let mut invitation = Invitation { url: own_url, secret: secret.into(), public_key: None, term: None };
        if self.has_version_13() {
            invitation.public_key = Some(self.public_key(&secret).into());
            // Continue with an odd term that is not below the last one, because the sequencers of events begin with it.
            invitation.term = Site::read(&view)?.map(|earlier| earlier.state.term | 1);
        }
        let state = RoleState { role: SiteRole::Primary, term: invitation.term.unwrap_or(1) };
        let (site, peer) = self.new_pair(state, address, &secret, keep)?;
        self.change(self.pair(site, peer, site_key)?).await?;
        let mut bytes = Vec::new();
        write_cbor(&invitation, &mut bytes);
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
        let secret = match invitation.public_key {
            Some(other) => self.agreed_key(&invitation.secret, other.into()),
            None => blake3::derive_key(
                "cairn 2027 key of a pair v1",
                &[&invitation.secret[..], &*self.deps.cluster_secret].concat(),
            ),
        };
        let state = RoleState { role: SiteRole::Standby, term: invitation.term.unwrap_or(1) };
        let (site, peer) = self.new_pair(state, PeerAddress { url: invitation.url, ca_pem }, &secret, keep)?;
        let mut link = self.link_of(&site, peer.clone())?;
        let pair_key = link.key.clone();
        // Try the pair's key first, which works if the primary has accepted an earlier attempt. Otherwise use the token's.
        let mut described = self.ask_for_overview(&link, &Request::Describe, &pair_key).await?;
        let mut acceptance = None;
        if described.is_none() {
            *link.key.secret = invitation.secret.into();
            let own = self.public_key(&invitation.secret);
            let (question, accept) = match invitation.public_key {
                Some(_) => (Request::Introduce(own), Request::Agree(own)),
                None => (Request::Describe, Request::Accept(secret)),
            };
            described = self.ask_for_overview(&link, &question, &pair_key).await?;
            acceptance = Some(accept);
        }
        let Some((header, overview)) = described.filter(|(header, _)| header.state.term == state.term) else {
            return Err(refused(format_args!(
                "{} does not accept this token; it was used or replaced, is more than an hour old, or is from another site",
                link.address.url
            )));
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
        if let Some(request) = acceptance
            && self.exchange(&link, &request, RESPONSE_BYTES_MAX).await?.1 != Response::Done
        {
            return Err(unavailable("the primary could not record the pairing; repeat the command"));
        }
        self.change(changes).await?;
        Ok(self.plan(&overview))
    }

    /// Returns `None` if the primary refuses the request.
    async fn ask_for_overview(
        &self,
        link: &Link,
        request: &Request,
        pair_key: &PairKey,
    ) -> Result<Option<(Header, Overview)>> {
        match self.exchange(link, request, RESPONSE_BYTES_MAX).await {
            Ok((header, Response::Overview(overview), _)) => Ok(Some((header, overview))),
            Ok((header, Response::Introduction(message), _)) => {
                Ok(pair_key.decrypt(&NO_REQUEST, Vec::from(message).into()).map(|(_, overview, _)| (header, overview)))
            }
            Ok(_) | Err(StandbyError::Refused(_)) => Ok(None),
            Err(StandbyError::Unavailable(reason)) => {
                Err(refused(format_args!("{reason}; if the primary has another address, use --url")))
            }
        }
    }
}
