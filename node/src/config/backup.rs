//! A node's settings for the metadata backups. The destination of a backup is a cluster-wide setting instead.

use std::time::Duration;

use cairn_backup::BackupConfig;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BackupSettings {
    pub interval_seconds: Option<u64>,
}

impl BackupSettings {
    pub fn config(self) -> BackupConfig {
        let default = BackupConfig::default();
        BackupConfig { interval: self.interval_seconds.map_or(default.interval, Duration::from_secs), ..default }
    }
}
