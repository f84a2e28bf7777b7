//! Finds the configured protections, such as backups, replicas and scrubs, that have passed their alert thresholds (`docs/design/administration.md#the-verdict-and-alerts`).

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_admin_api::api::backup::{BackupStatus, BackupTarget};
use cairn_admin_api::api::certificate::CertificateExpiry;
use cairn_admin_api::api::consumer::Consumer;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::{Lapse, Protection};
use cairn_admin_api::format::duration::elapsed;
use cairn_admin_api::format::{backup, bytes, consumer};
use cairn_core::DriveId;
use cairn_metadata::query;
use cairn_state_machine::rows::alert::AlertSettingsRow;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::{RowError, RowSource};

use super::delays::Sample;
use super::probe::Probes;
use super::problems::owner;
use super::{StatusService, transfers};
use crate::drives::report::StorageReport;

const HOUR: Duration = Duration::from_secs(3600);

/// The threshold for scrubs and certificates. A scrub is paced for one week, and automatic renewal replaces a certificate more
/// than two weeks before it expires.
const TWO_WEEKS: Duration = Duration::from_secs(14 * 24 * 3600);

/// The default threshold for a backup's delay is at least this many backup intervals, because a change normally needs about eight
/// to become part of a restore point.
const BACKUP_INTERVALS: u32 = 12;

impl StatusService {
    pub fn threshold(&self, settings: &AlertSettingsRow, protection: Protection) -> Duration {
        match (settings.thresholds.get(&protection.to_string()), protection) {
            (Some(seconds), _) => Duration::from_secs(*seconds),
            (None, Protection::Backup) => HOUR.max(self.backup_interval * BACKUP_INTERVALS),
            (None, Protection::Replication | Protection::Other) => HOUR,
            (None, Protection::Standby) => HOUR / 12,
            (None, Protection::Scrub | Protection::Certificate) => TWO_WEEKS,
        }
    }

    /// Updates the delays of the backups and replicas, and returns the protections that have lapsed. Also stores each backup's
    /// delay in `backups`. Contacts no other node.
    pub fn check_copies(&self, rows: &impl RowSource, backups: &mut [BackupStatus]) -> Result<Vec<Lapse>, RowError> {
        let mut lapses = Vec::new();
        if RecoveryRow::is_drill(rows)? {
            return Ok(lapses);
        }
        let settings = AlertSettingsRow::read(rows)?;
        let pair = super::standby::read(rows, self.clock.wall())?;
        lapses
            .extend(pair.and_then(|pair| super::standby::lapse(&pair, self.threshold(&settings, Protection::Standby))));
        let replicas = query::consumers(rows, None)?.into_iter().filter(|(_, row)| row.is_replication());
        let replicas = replicas
            .map(|found| transfers::consumer(rows, found, 1, self.clock.wall()))
            .collect::<Result<Vec<_>, _>>()?;
        let latest = self.client.last_change().0;
        let mut delays = self.delays.lock();
        delays.advance(self.clock.elapsed());

        let threshold = self.threshold(&settings, Protection::Backup);
        for backup in backups {
            let mut sample = backup_sample(backup, latest);
            // The first sweep cannot end while an excluded bucket is being forked into one that is backed up. New writes are
            // still uploaded then, which must not count as progress of the first upload.
            if sample.first_upload.is_some() && backup.data.is_some() && cairn_offsite::is_excluded_bucket_forked(rows)?
            {
                sample.first_upload = None;
            }
            let delay = delays.observe(Protection::Backup, &backup.target.to_string(), sample, threshold);
            backup.data.iter_mut().for_each(|data| data.behind_seconds = delay.as_secs());
            // A backup lapses at once if another cluster has taken its location, or if it has lost data: not even an older
            // restore point can then be relied on.
            backup.lapsed = delay > threshold || backup.displaced || has_lost_data(backup);
            lapses.extend(backup.lapsed.then(|| backup_lapse(backup, delay)));
        }

        let threshold = self.threshold(&settings, Protection::Replication);
        delays.retain(Protection::Replication, |target| replicas.iter().any(|replica| replica.target == target));
        for replica @ Consumer { bucket, target, .. } in &replicas {
            let sample = replica_sample(replica, latest);
            let mut delay = delays.observe(Protection::Replication, target, sample, threshold);
            if sample.protected.is_some() {
                // Cap the delay at the replica's own lag, because its cursor does not advance while only other buckets change.
                delay = delay.min(Duration::from_secs(replica.lag_seconds));
            }
            lapses.extend((delay > threshold).then(|| Lapse {
                protection: Protection::Replication,
                subject: target.clone(),
                message: format!(
                    "the replica of bucket {bucket} at target {target} has been behind, failing or different for {}",
                    elapsed(delay.as_secs())
                ),
                remedy: format!(
                    "Remove the cause that `cairn target status {target}` shows, and follow any advice there."
                ),
            }));
        }
        Ok(lapses)
    }

    /// Checks the scrubs and the certificates of the nodes that respond.
    pub(super) fn check_upkeep(
        &self,
        settings: &AlertSettingsRow,
        status: &ClusterStatus,
        reports: &BTreeMap<String, StorageReport>,
        probes: &Probes,
    ) -> Vec<Lapse> {
        let mut lapses = Vec::new();
        let threshold = self.threshold(settings, Protection::Scrub);
        let mut delays = self.delays.lock();
        delays.retain(Protection::Scrub, |id| status.drives.iter().any(|drive| drive.id == id));
        for drive in status.drives.iter().filter(|drive| drive.chunks > 0 && !drive.has_failed()) {
            let scrub = drive.id.parse::<DriveId>().ok().and_then(|id| reports.get(&drive.node)?.scrubs.get(&id));
            let Some(&(pass @ 1.., is_finished)) = scrub else { continue };
            let sample = Sample { latest: pass, protected: is_finished.then_some(pass), first_upload: None };
            let delay = delays.observe(Protection::Scrub, &drive.id, sample, threshold);
            lapses.extend((delay > threshold).then(|| {
                Lapse {
                    protection: Protection::Scrub,
                    subject: drive.id.clone(),
                    message: format!("the scrub of {} has not finished in {}", drive.label, elapsed(delay.as_secs())),
                    remedy:
                        "Run `cairn scrub start`, which reads faster. If that does not finish either, check the disk."
                            .to_owned(),
                }
            }));
        }
        let threshold = self.threshold(settings, Protection::Certificate);
        for node in &status.nodes {
            let expiry = CertificateExpiry::from(match probes.get(node) {
                _ if self.cluster_view.as_ref().is_none_or(|cluster| cluster.local.node.to_string() == node.id) => {
                    self.certificates.expiry()
                }
                Some(Ok(response)) => response.certificates,
                _ => continue,
            });
            for (expiry_ms, kind, peers) in [(expiry.s3_ms, "S3", "clients"), (expiry.nodes_ms, "peer", "other nodes")]
            {
                let state = match expiry_ms.map(|time| time.saturating_sub(status.as_of_ms) / 1000) {
                    Some(0) => format!("has expired, and {peers} reject it"),
                    Some(left) if left < threshold.as_secs() => format!("expires in {}", elapsed(left)),
                    _ => continue,
                };
                lapses.push(Lapse {
                    protection: Protection::Certificate,
                    subject: node.id.clone(),
                    message: format!("the {kind} certificate of {} {state}", owner(status, node)),
                    remedy: "Replace the files of the certificate, which are reloaded within seconds.".to_owned(),
                });
            }
        }
        lapses
    }
}

fn is_impaired(backup: &BackupStatus) -> bool {
    backup.failure.is_some()
        || backup.paused
        || backup.rival_index.is_some()
        || backup.lock.is_some_and(|lock| lock.overdue)
}

fn has_lost_data(backup: &BackupStatus) -> bool {
    backup.data.is_some_and(|data| data.enabled && data.complete_point.is_none() && !data.first_upload)
}

fn backup_sample(backup: &BackupStatus, latest: u64) -> Sample {
    let data = backup.data.filter(|data| data.enabled);
    let point = data.map_or(backup.last, |data| data.complete_point);
    let uploaded = data.map_or(0, |data| data.stored_bytes) + backup.upload.map_or(0, |upload| upload.done_bytes);
    let protected =
        if backup.enabled { point.filter(|_| !is_impaired(backup)).map(|point| point.index) } else { Some(latest) };
    Sample {
        latest,
        protected,
        first_upload: data.map_or(point.is_none(), |data| data.first_upload).then_some(uploaded),
    }
}

fn backup_lapse(backup: &BackupStatus, delay: Duration) -> Lapse {
    let name = backup::name(backup.target);
    let delay = elapsed(delay.as_secs());
    let message = match backup {
        BackupStatus { displaced: true, .. } => {
            format!("the {name} has stopped, because its location has another owner")
        }
        _ if has_lost_data(backup) => {
            format!("the location of the {name} has lost files, and has no complete restore point")
        }
        BackupStatus { failure: Some(_), .. } | BackupStatus { upload_error: Some(_), .. } => {
            format!("the {name} cannot be written, and is {delay} behind")
        }
        _ if is_impaired(backup) => format!("the {name} has not worked as configured for {delay}"),
        BackupStatus { data: Some(data), .. } if data.backlog_bytes > 0 => {
            format!("the {name} lacks changes from {delay} ago, and has {} to upload", bytes(data.backlog_bytes))
        }
        _ => format!("the {name} lacks changes from {delay} ago"),
    };
    let remedy = if has_lost_data(backup)
        || backup::needs_action(&BackupStatus { lapsed: false, ..backup.clone() })
        || backup.target == BackupTarget::Drives
    {
        "Remove the cause that `cairn backup status` shows, such as a location that is not mounted. The backup then catches up by itself."
    } else {
        "Unless `cairn jobs` shows that data-backup is blocked or paused, the link or --rate is too slow. Raise that, or see `cairn alert threshold --help`."
    };
    Lapse { protection: Protection::Backup, subject: backup.target.to_string(), message, remedy: remedy.to_owned() }
}

fn replica_sample(replica: &Consumer, latest: u64) -> Sample {
    let first_copy =
        replica.comparison.as_ref().filter(|it| !(it.finished || it.requested || it.after_gap || it.after_rollback));
    let is_complete = consumer::problems(replica).is_empty() && first_copy.is_none();
    let protected = if replica.lag_changes == 0 { latest } else { replica.cursor_index.min(latest.saturating_sub(1)) };
    Sample {
        latest,
        protected: is_complete.then_some(protected),
        first_upload: first_copy.map(|it| it.compared + replica.sent_bytes),
    }
}
