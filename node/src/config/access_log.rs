//! The settings of the JSON access log and of S3 server access logging.

use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use cairn_gateway::GatewayConfig;
use serde::{Deserialize, Serialize};

use crate::request_log::access_log::AccessLog;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AccessLogConfig {
    pub path: Option<PathBuf>,
    pub bucket_logging_seconds: Option<NonZeroU16>,
}

impl AccessLogConfig {
    /// Opens the access log, if there is one. It must be kept until the gateway has stopped.
    pub fn open(&self) -> anyhow::Result<Option<AccessLog>> {
        let open = |path: &Path| {
            AccessLog::open(path).with_context(|| format!("cannot open the access log {}", path.display()))
        };
        self.path.as_deref().map(open).transpose()
    }

    /// Applies these settings to a gateway's configuration. `log` is the result of [`Self::open`].
    pub fn apply(&self, log: Option<&AccessLog>, gateway: &mut GatewayConfig) {
        gateway.observers.extend(log.map(AccessLog::observer));
        if let Some(seconds) = self.bucket_logging_seconds {
            gateway.bucket_logging_interval = Duration::from_secs(seconds.get().into());
        }
    }
}
