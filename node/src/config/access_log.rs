//! The settings of the JSON access log and of S3 server access logging, from flags or a configuration file.

use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use cairn_gateway::GatewayConfig;
use clap::Args;
use serde::{Deserialize, Serialize};

use crate::request_log::access_log::{AccessLog, STDOUT};

#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AccessLogConfig {
    /// Append one line of JSON for each request to this file, or with `-` to standard output [default: off]
    #[arg(id = "access_log", long = "access-log", value_name = "PATH|-", env = "CAIRN_ACCESS_LOG")]
    pub path: Option<PathBuf>,
    /// How long S3 server access logs are collected before they are delivered to their target bucket [default: 60]
    #[arg(long, value_name = "SECONDS", env = "CAIRN_BUCKET_LOGGING_SECONDS")]
    pub bucket_logging_seconds: Option<NonZeroU16>,
}

impl AccessLogConfig {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Fills unset values from `other`.
    pub fn or(self, other: Self) -> Self {
        let bucket_logging_seconds = self.bucket_logging_seconds.or(other.bucket_logging_seconds);
        Self { path: self.path.or(other.path), bucket_logging_seconds }
    }

    pub fn relative_to(self, dir: &Path) -> Self {
        Self { path: self.path.map(|path| if path == Path::new(STDOUT) { path } else { dir.join(path) }), ..self }
    }

    /// Opens the access log, if there is one. It must be kept until the gateway has stopped.
    pub fn open(&self) -> anyhow::Result<Option<AccessLog>> {
        let open = |path: &Path| {
            AccessLog::open(path).with_context(|| format!("cannot open the access log {}", path.display()))
        };
        self.path.as_deref().map(open).transpose()
    }

    /// Adds these settings, and the result of [`Self::open`], to a gateway's.
    pub fn apply(&self, log: Option<&AccessLog>, mut gateway: GatewayConfig) -> GatewayConfig {
        gateway.observers.extend(log.map(AccessLog::observer));
        if let Some(seconds) = self.bucket_logging_seconds {
            gateway.bucket_logging_interval = Duration::from_secs(seconds.get().into());
        }
        gateway
    }
}
