//! The settings of the web console.

use std::net::SocketAddr;

use cairn_console::PublicUrl;
use serde::{Deserialize, Serialize};

use crate::config::address;

/// The distance from the S3 port to the console's default port.
const PORT_OFFSET: u16 = 100;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ConsoleSettings {
    pub listen: Option<ConsoleListen>,
    pub url: Option<PublicUrl>,
    pub s3_url: Option<PublicUrl>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum ConsoleListen {
    Off,
    At(SocketAddr),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConsoleSettingsError {
    #[error("expected `off`, or an address such as 127.0.0.1:9100 or [::1]:9100")]
    Listen,
    #[error("--s3-url {0} has a path, but S3 must be served at the root of its host")]
    S3Path(PublicUrl),
    #[error(
        "--console-url and --s3-url have the same origin, {0}, so an HTML object could act as a user of the console: give one \
         of them another host name or port"
    )]
    SameOrigin(String),
}

impl ConsoleSettings {
    pub fn validate(&self) -> Result<(), ConsoleSettingsError> {
        match (&self.url, &self.s3_url) {
            (_, Some(s3)) if s3.has_path() => Err(ConsoleSettingsError::S3Path(s3.clone())),
            (Some(url), Some(s3)) if url.origin() == s3.origin() => Err(ConsoleSettingsError::SameOrigin(s3.origin())),
            _ => Ok(()),
        }
    }
}

/// The console's default address, given the configured S3 address. Port 0 selects a free port for both.
pub fn default_address(s3: SocketAddr) -> std::io::Result<SocketAddr> {
    let port = if s3.port() == 0 { Some(0) } else { s3.port().checked_add(PORT_OFFSET) };
    let too_high = || std::io::Error::other(format!("the S3 port plus {PORT_OFFSET} is above 65535"));
    let mut address = s3;
    address.set_port(port.ok_or_else(too_high)?);
    Ok(address)
}

/// The warning for a default address that cannot be used. S3 is more important than the console, so the server still starts.
pub fn default_address_warning(cause: impl std::fmt::Display) -> String {
    format!(
        "running without the web console ({cause}); choose its address with --console HOST:PORT, or use --console off"
    )
}

impl TryFrom<String> for ConsoleListen {
    type Error = ConsoleSettingsError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        match text.as_str() {
            "off" => Ok(Self::Off),
            _ => address::parse_listen(&text).map(Self::At).map_err(|_| ConsoleSettingsError::Listen),
        }
    }
}

impl From<ConsoleListen> for String {
    fn from(listen: ConsoleListen) -> Self {
        match listen {
            ConsoleListen::Off => "off".to_owned(),
            ConsoleListen::At(address) => address.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_port_is_100_above_the_s3_port() {
        let default = |s3: &str| default_address(s3.parse().unwrap()).ok().map(|address| address.to_string());
        assert_eq!(default("[::]:9000").as_deref(), Some("[::]:9100"));
        assert_eq!(default("127.0.0.1:0").as_deref(), Some("127.0.0.1:0"));
        assert_eq!(default("127.0.0.1:65436"), None);
    }

    #[test]
    fn settings_survive_a_round_trip_through_toml() {
        for text in ["listen = \"off\"\n", "listen = \"[::1]:1\"\nurl = \"https://a/b/\"\ns3_url = \"https://c/\"\n"] {
            assert_eq!(toml::to_string(&toml::from_str::<ConsoleSettings>(text).unwrap()).unwrap(), text);
        }
    }

    #[test]
    fn s3_url_needs_the_root_of_another_origin() {
        let validate = |s3: &str| {
            let (url, s3_url) = (Some("https://a/console".parse().unwrap()), Some(s3.parse().unwrap()));
            ConsoleSettings { listen: None, url, s3_url }.validate()
        };
        assert_eq!(validate("https://a:9000"), Ok(()));
        assert!(matches!(validate("https://b/s3"), Err(ConsoleSettingsError::S3Path(_))));
        assert!(matches!(validate("https://A:443"), Err(ConsoleSettingsError::SameOrigin(_))));
    }
}
