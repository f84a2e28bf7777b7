//! Targets: the external servers that an administrator has registered, and the encryption of their settings.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use cairn_core::lock::Mutex;
use cairn_core::share::FairSemaphore;
use cairn_core::units::MIB;
use cairn_core::{Clock, Entropy};
use cairn_http_client::{Reach, Trust, tls_config};
use cairn_iam::secrets;
use cairn_s3_client::{Bandwidth, S3Access, S3Client, S3Transport};
use cairn_state_machine::rows::target::{TargetKind, TargetRow};
use rustls::ClientConfig;
use zeroize::Zeroizing;

use crate::backoff::Breaker;
pub use crate::error::TargetError;
use crate::publish::{Publisher, WebhookSink, in_time};
pub use crate::settings::TargetSettings;
use crate::window::permits;

/// The number of concurrent requests to a target of notifications.
const SLOTS: usize = 16;

/// The memory for the request bodies of all replication to one target.
pub(crate) const UPLOAD_BYTES: u64 = 128 * MIB;

/// The most migrations from one target that run at a time. One account can use at most four, so that it cannot block the others.
const MIGRATIONS: usize = 5;

/// The memory for the download buffers of all migrations from one target.
const DOWNLOAD_BYTES: u64 = 96 * MIB;

/// Encrypts the settings of targets with a key that is derived from the cluster secret, and opens targets.
pub struct Targets {
    pub(crate) key: Zeroizing<[u8; 32]>,
    clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    /// Loaded on first use, because that reads many files.
    system_trust: OnceLock<ClientConfig>,
    shared: Mutex<BTreeMap<String, Weak<Target>>>,
    pub(crate) webhooks: Option<Arc<dyn WebhookSink>>,
    s3_transport: Option<Arc<dyn S3Transport>>,
}

cairn_core::opaque_debug!(Targets);

/// What the workers of a target on one node share.
pub struct Target {
    pub name: String,
    pub row: TargetRow,
    pub settings: TargetSettings,
    pub breaker: Breaker,
    /// A notification worker holds a permit while it has a page of events in memory. Each target has its own permits, so a hung
    /// target blocks no other.
    pub slots: FairSemaphore,
    /// The memory of the bodies that replication sends.
    pub(crate) uploads: FairSemaphore,
    /// The migrations from this target that run at a time, and the memory of their downloads.
    pub migrations: FairSemaphore,
    pub downloads: FairSemaphore,
    pub(crate) client: TargetClient,
}

cairn_core::opaque_debug!(Target, name);

#[expect(clippy::large_enum_variant, reason = "there is one for each target")]
pub(crate) enum TargetClient {
    Events(Publisher),
    S3(S3Client),
    Files(Bandwidth),
}

impl Target {
    /// The client of an S3 target. All clones of that client share the target's bandwidth limit.
    pub fn s3(&self) -> Result<&S3Client, TargetError> {
        let TargetClient::S3(client) = &self.client else { return Err(self.wrong_kind()) };
        Ok(client)
    }

    /// The shared bandwidth limit of a target of files, or `None` for other kinds. The migration opens the files itself.
    pub fn files(&self) -> Option<&Bandwidth> {
        if let TargetClient::Files(bandwidth) = &self.client { Some(bandwidth) } else { None }
    }

    pub(crate) fn publisher(&self) -> Result<&Publisher, TargetError> {
        let TargetClient::Events(publisher) = &self.client else { return Err(self.wrong_kind()) };
        Ok(publisher)
    }

    fn wrong_kind(&self) -> TargetError {
        TargetError::invalid(format!("target {} is of kind {}", self.name, self.row.kind.name()))
    }
}

impl Targets {
    pub fn new(cluster_secret: &[u8; 32], clock: Arc<dyn Clock>, entropy: Arc<dyn Entropy>) -> Self {
        let key = blake3::derive_key("cairn 2026 target settings v1", cluster_secret).into();
        Self {
            key,
            clock,
            entropy,
            system_trust: OnceLock::new(),
            shared: Mutex::default(),
            webhooks: None,
            s3_transport: None,
        }
    }

    #[must_use]
    pub fn with_webhook_sink(self, webhooks: Option<Arc<dyn WebhookSink>>) -> Self {
        Self { webhooks, ..self }
    }

    #[must_use]
    pub fn with_s3_transport(self, s3_transport: Option<Arc<dyn S3Transport>>) -> Self {
        Self { s3_transport, ..self }
    }

    /// Validates settings. Returns the address without secrets, and the encrypted settings.
    pub fn encrypt(
        &self,
        name: &str,
        kind: TargetKind,
        settings: &TargetSettings,
    ) -> Result<(String, Vec<u8>), TargetError> {
        let address = settings.validate(kind)?;
        let plaintext = Zeroizing::new(serde_json::to_vec(settings).expect("the settings are strings and numbers"));
        let encrypted = secrets::encrypt(&self.key, &binding(name, &address), &plaintext, &*self.entropy);
        Ok((address, encrypted))
    }

    pub fn decrypt(&self, name: &str, row: &TargetRow) -> Result<TargetSettings, TargetError> {
        let plaintext = secrets::decrypt(&self.key, &binding(name, &row.address), &row.encrypted_settings);
        plaintext.ok().and_then(|plaintext| serde_json::from_slice(&plaintext).ok()).ok_or_else(|| {
            TargetError::invalid(format!(
                "the settings of target {name} cannot be decrypted with this cluster secret; \
                 add it again with the --replace option of `cairn target add`"
            ))
        })
    }

    /// The settings in plaintext, for a standby site.
    pub fn export(&self, name: &str, row: &TargetRow) -> Result<Vec<u8>, TargetError> {
        Ok(serde_json::to_vec(&self.decrypt(name, row)?).expect("the settings are strings and numbers"))
    }

    /// Validates and encrypts the settings of a row that holds them in plaintext, as `export` returns them.
    pub fn import(&self, name: &str, row: &TargetRow) -> Result<Vec<u8>, TargetError> {
        let encrypted = serde_json::from_slice(&row.encrypted_settings)
            .ok()
            .map(|it| self.encrypt(name, row.kind, &it))
            .transpose()?;
        let valid = encrypted.filter(|(address, _)| *address == row.address);
        Ok(valid.ok_or_else(|| TargetError::invalid(format!("the settings of target {name} are invalid")))?.1)
    }

    /// Replication and migration get the same instance, so that the target's limits hold for both together.
    pub(crate) fn open_shared(&self, name: &str, row: &TargetRow) -> Result<Arc<Target>, TargetError> {
        let mut shared = self.shared.lock();
        shared.retain(|_, target| target.strong_count() > 0);
        if let Some(target) =
            shared.get(name).and_then(Weak::upgrade).filter(|target| target.row.changed == row.changed)
        {
            return Ok(target);
        }
        let target = Arc::new(self.open(name, row)?);
        shared.insert(name.to_owned(), Arc::downgrade(&target));
        Ok(target)
    }

    /// Creates the target's client, without connecting to the target.
    pub fn open(&self, name: &str, row: &TargetRow) -> Result<Target, TargetError> {
        // Do not decrypt for a target of files: it has no credentials, and must stay readable if the cluster secret is lost.
        let settings = if row.kind == TargetKind::Files { TargetSettings::default() } else { self.decrypt(name, row)? };
        let (clock, entropy) = (self.clock.clone(), self.entropy.clone());
        let client = match row.kind {
            TargetKind::Webhook => TargetClient::Events(match &self.webhooks {
                Some(sink) => Publisher::Sink(sink.clone()),
                None => Publisher::webhook(&settings, self.tls(&settings)?, clock, entropy)?,
            }),
            TargetKind::Nats => TargetClient::Events(Publisher::nats(&settings, self.tls(&settings)?, entropy)?),
            TargetKind::Kafka => TargetClient::Events(Publisher::kafka(&settings, self.tls(&settings)?, clock)?),
            TargetKind::Files => TargetClient::Files(Bandwidth::new(row.bandwidth)),
            TargetKind::S3 => {
                let TargetSettings { url, user, secret, token, region, ca_pem, .. } = settings.clone();
                let (access_key, secret_key) = (user.unwrap_or_default(), secret.unwrap_or_default().into());
                let access = S3Access { access_key, secret_key, session_token: token.map(Into::into), region, ca_pem };
                let client = S3Client::new(&url, access, Reach::Any, clock).map_err(TargetError::invalid)?;
                let client = client.with_transport(self.s3_transport.clone());
                TargetClient::S3(client.with_bandwidth(Bandwidth::new(row.bandwidth)))
            }
        };
        let breaker = Breaker::new(self.entropy.clone());
        let slots = FairSemaphore::new(SLOTS);
        let migrations = FairSemaphore::new(MIGRATIONS).with_reserve();
        let downloads = FairSemaphore::new(permits(DOWNLOAD_BYTES) as usize);
        let uploads = FairSemaphore::new(permits(UPLOAD_BYTES) as usize);
        Ok(Target {
            name: name.to_owned(),
            row: row.clone(),
            settings,
            breaker,
            slots,
            uploads,
            migrations,
            downloads,
            client,
        })
    }

    /// Checks a target's address and credentials: sends a test event to a webhook or to NATS, reads the metadata of Kafka's topic,
    /// or lists S3. The time is bounded.
    pub async fn test(&self, name: &str, row: &TargetRow) -> Result<(), TargetError> {
        match self.open(name, row)?.client {
            TargetClient::Events(publisher) => publisher.test().await,
            TargetClient::Files(_) => Err(TargetError::invalid(format!("target {name} is not a server"))),
            TargetClient::S3(client) => in_time(async { client.check().await.map_err(TargetError::unavailable) }).await,
        }
    }

    pub(crate) fn tls(&self, settings: &TargetSettings) -> Result<ClientConfig, TargetError> {
        let is_tls =
            settings.url.split(':').next().is_some_and(|it| it.eq_ignore_ascii_case("https") || it.ends_with("+tls"));
        match (&settings.ca_pem, self.system_trust.get()) {
            (Some(_), _) if !is_tls => Err(TargetError::invalid("a CA certificate was given, but the URL has no TLS")),
            _ if !is_tls => Ok(Trust::plaintext()),
            (Some(pem), _) => tls_config(Some(pem)).map_err(TargetError::invalid),
            (None, Some(system)) => Ok(system.clone()),
            (None, None) => {
                let system = tls_config(None).map_err(TargetError::invalid)?;
                Ok(self.system_trust.get_or_init(|| system).clone())
            }
        }
    }
}

/// Binds encrypted settings to a target's name and address, so that they cannot be moved to another target.
fn binding(name: &str, address: &str) -> Vec<u8> {
    format!("{name}\0{address}").into()
}
