//! Metrics of the backups. Only `backup_enabled` has a value for a backup that is disabled.

use cairn_admin_api::api::backup::BackupStatus;
use prometheus_client::registry::Registry;

use crate::metrics::register::gauges;

pub fn register(registry: &mut Registry, backups: &[BackupStatus]) {
    let labels = |backup: &BackupStatus| vec![("target", backup.target.to_string())];
    let enabled = backups.iter().map(|backup| (labels(backup), u64::from(backup.enabled)));
    gauges(registry, "backup_enabled", "Whether a backup of the metadata is enabled", enabled);
    let mut gauge = |name, help, value: fn(&BackupStatus) -> Option<u64>| {
        let enabled = backups.iter().filter(|backup| backup.enabled);
        gauges(registry, name, help, enabled.filter_map(|backup| Some((labels(backup), value(backup)?))));
    };
    gauge("backup_age_seconds", "Age of the newest point that a backup can restore", |backup| backup.age_seconds);
    gauge("backup_seconds_behind", "The age of a backup if it lacks changes, and otherwise 0", |backup| {
        backup.age_seconds.map(|age| if backup.pending { age } else { 0 })
    });
    gauge("backup_failing", "Whether the latest attempt to update a backup failed", |backup| {
        Some(backup.failure.is_some().into())
    });
    gauge(
        "backup_displaced",
        "Whether a backup has stopped because another copy of the cluster has written to it",
        |backup| Some(backup.displaced.into()),
    );
    gauge(
        "backup_contested",
        "Whether another copy of the cluster was refused at the location of a backup",
        |backup| Some(backup.rival_index.is_some().into()),
    );
    gauge("backup_window_shortened", "Whether data was freed before it left the restore window", |backup| {
        Some(backup.shortened_to_index.is_some().into())
    });
    gauge("backup_data_age_seconds", "Age of the newest point that has all object data", |backup| {
        backup.data?.age_seconds
    });
    gauge("backup_data_seconds_behind", "Running time since the oldest change that no such point has", |backup| {
        Some(backup.data?.behind_seconds)
    });
    gauge("backup_data_backlog_bytes", "Object data that awaits its upload", |backup| Some(backup.data?.backlog_bytes));
    gauge("backup_data_stored_bytes", "Size of the files with object data", |backup| Some(backup.data?.stored_bytes));
    gauge("backup_data_remote_bytes", "Data in remote storage classes", |backup| Some(backup.data?.remote_bytes));
    gauge("backup_data_lost_bytes", "Object data whose file is missing or damaged", |backup| {
        Some(backup.data?.lost_bytes)
    });
    gauge("backup_lock_overdue", "Whether the renewal of the Object Lock is late", |backup| {
        Some(backup.lock?.overdue.into())
    });
    gauge("backup_hold_released", "Whether garbage collection has stopped waiting for a backup", |backup| {
        Some(backup.hold_released.into())
    });
}
