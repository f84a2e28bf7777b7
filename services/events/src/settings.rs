//! The settings and credentials of a target, and their validation.

use cairn_state_machine::rows::target::TargetKind;
use http::{HeaderValue, Uri};
use serde::{Deserialize, Serialize};

use crate::error::TargetError;

const URL_BYTES_MAX: usize = 1024;
const BATCH_SIZE_DEFAULT: u16 = 100;
const BATCH_SIZE_MAX: u16 = 1000;

/// A target's row stores these settings as encrypted JSON.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TargetSettings {
    /// A webhook's query string may be secret.
    pub url: String,
    /// The user of NATS or Kafka, or the access key of S3.
    pub user: Option<String>,
    /// The user's password or secret key, or the key that signs a webhook's requests.
    pub secret: Option<String>,
    /// A webhook's bearer token, the token of NATS, or the session token of S3.
    pub token: Option<String>,
    pub region: Option<String>,
    /// The certificate authorities to trust instead of the system's.
    pub ca_pem: Option<String>,
    /// Kafka's SASL mechanism.
    pub sasl: Option<String>,
    /// The most events that are sent at once.
    pub batch_size: Option<u16>,
}

cairn_core::opaque_debug!(TargetSettings);

impl TargetSettings {
    pub fn batch_size(&self) -> usize {
        self.batch_size.unwrap_or(BATCH_SIZE_DEFAULT).into()
    }

    /// Checks the settings, and returns the URL without its secret part.
    pub(crate) fn validate(&self, kind: TargetKind) -> Result<String, TargetError> {
        let require = |holds: bool, message: &str| if holds { Ok(()) } else { Err(TargetError::invalid(message)) };
        if kind == TargetKind::Files {
            let only_paths = Self { url: self.url.clone(), ..Self::default() };
            require(*self == only_paths, "a target of files has no credentials: its keys are settings of the server")?;
            return Ok(only_paths.url);
        }
        let address = self.url.split('?').next().unwrap_or_default();
        let authority = address.split('/').nth(2).unwrap_or_default();
        require(self.url.len() <= URL_BYTES_MAX, "the URL is longer than 1024 bytes")?;
        require(!authority.contains('@'), "the URL must not contain credentials; give them separately")?;
        require((1..=BATCH_SIZE_MAX.into()).contains(&self.batch_size()), "the batch size must be from 1 to 1000")?;
        let is_header_value = |text: &String| HeaderValue::from_bytes(text.as_bytes()).is_ok();
        require(self.token.iter().all(is_header_value), "the token contains a control character")?;
        let unused = match kind {
            TargetKind::Webhook => vec![("user", &self.user), ("region", &self.region), ("SASL mechanism", &self.sasl)],
            TargetKind::Nats => vec![("region", &self.region), ("SASL mechanism", &self.sasl)],
            TargetKind::Kafka => vec![("region", &self.region), ("token", &self.token)],
            TargetKind::S3 | TargetKind::Files => vec![("SASL mechanism", &self.sasl)],
        };
        if let Some((name, _)) = unused.iter().find(|(_, value)| value.is_some()) {
            return Err(TargetError::invalid(format!("a target of this kind has no {name}")));
        }
        if kind != TargetKind::Webhook {
            require(self.user.is_some() == self.secret.is_some(), "give both a user and a secret, or neither")?;
            require(kind != TargetKind::S3 || self.user.is_some(), "an S3 target needs an access key and its secret")?;
            require(address == self.url, "the URL must not have a query string")?;
        }
        match kind {
            TargetKind::Files => {}
            TargetKind::Nats => drop(BrokerUrl::nats(address)?),
            TargetKind::Kafka => drop(BrokerUrl::kafka(address)?),
            TargetKind::Webhook | TargetKind::S3 => {
                let is_http = |uri: Uri| matches!(uri.scheme_str(), Some("http" | "https")) && has_valid_port(&uri);
                require(
                    self.url.parse().is_ok_and(is_http),
                    "the URL must have the form http[s]://HOST[:PORT][/PATH]",
                )?;
            }
        }
        Ok(address.to_owned())
    }
}

/// Whether the URI has a host, and either no port or a valid one. `Uri` itself silently ignores a port that is not a number.
fn has_valid_port(uri: &Uri) -> bool {
    uri.authority().is_some_and(|it| !it.host().is_empty() && (it.port().is_some() || it.as_str() == it.host()))
}

/// `SCHEME[+tls]://HOST[:PORT][,HOST[:PORT]...]/TOPIC`
#[derive(Debug)]
pub(crate) struct BrokerUrl {
    pub is_tls: bool,
    /// The servers as `HOST:PORT`, with the default port filled in.
    pub servers: Vec<String>,
    /// Kafka's topic, or the subject of NATS.
    pub topic: String,
}

impl BrokerUrl {
    pub fn nats(url: &str) -> Result<Self, TargetError> {
        Self::parse(url, "nats", 4222)
            .ok_or_else(|| TargetError::invalid("the URL must have the form nats[+tls]://HOST[:PORT][,...]/SUBJECT"))
    }

    pub fn kafka(url: &str) -> Result<Self, TargetError> {
        Self::parse(url, "kafka", 9092)
            .ok_or_else(|| TargetError::invalid("the URL must have the form kafka[+tls]://HOST[:PORT][,...]/TOPIC"))
    }

    fn parse(url: &str, scheme: &str, default_port: u16) -> Option<Self> {
        let rest = url.strip_prefix(scheme)?;
        let without_tls = rest.strip_prefix("+tls");
        let (servers, topic) = without_tls.unwrap_or(rest).strip_prefix("://")?.split_once('/')?;
        let with_port = |server: &str| {
            let uri = server.parse::<Uri>().ok().filter(has_valid_port)?;
            Some(format!("{}:{}", uri.host()?, uri.port_u16().unwrap_or(default_port)))
        };
        let servers = servers.split(',').map(with_port).collect::<Option<_>>()?;
        let is_valid = !topic.is_empty() && topic.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
        is_valid.then(|| Self { is_tls: without_tls.is_some(), servers, topic: topic.to_owned() })
    }
}
