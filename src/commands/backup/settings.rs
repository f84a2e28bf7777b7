//! `cairn backup enable`, `take-over` and `disable`.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use cairn_admin_api::api::backup::{
    BackupRequest, BackupTarget, BucketBackupRequest, EnableExternalRequest, EnabledExternal,
};
use cairn_admin_api::client::{Client, ClientError};
use cairn_admin_api::format::{backup, bytes, duration};
use cairn_admin_api::{Empty, ErrorCode, endpoints};
use cairn_backup::BackupKey;
use cairn_backup::store::Location;
use cairn_core::Entropy as _;
use cairn_core::entropy::SystemEntropy;
use cairn_loadgen::quantity::{parse_duration, parse_size};
use cairn_node::config::{key_files, takeover};
use clap::Args;

use super::location::LocationArgs;
use crate::connection::ConnectionArgs;
use crate::output::{self, Text};

/// How long `take-over` waits for the warning about a rival to clear: three runs of the backup at the default interval.
const DISMISSAL_TIMEOUT: Duration = Duration::from_secs(30);

const WINDOW_SECONDS_DEFAULT: u64 = 24 * 3600;

const EXTERNAL_ENDS: &str = "Its files stay, but deleted data is no longer kept for it: after a restore from it, objects that \
    have since been deleted or overwritten are unreadable, unless it has their data.";

const DRIVES_END: &str = "The backup on the drives is deleted, so `cairn recover --scan` can no longer rebuild the metadata. \
    Without an external backup, losing the metadata then loses all objects.";

#[derive(Debug, Args)]
pub struct EnableArgs {
    /// An absolute path, file:///PATH or s3://BUCKET/PREFIX
    #[arg(required_unless_present = "drives", requires = "key_file")]
    url: Option<String>,
    /// Enable the backup on the cluster's own drives again, which is on by default
    #[arg(long, conflicts_with_all = ["url", "window", "data", "no_data", "rate", "lock", "start_over", "LocationArgs"])]
    drives: bool,
    /// How far back a restore can go. Deleted and overwritten data keeps its space for this long: on the drives, and once restore
    /// points cover the whole window, only at the location [default: unchanged, at first 24h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    window: Option<Duration>,
    /// Back up the object data, so that a restore needs nothing from this site [default: unchanged, at first on]
    #[arg(long)]
    data: bool,
    /// Back up only the metadata, so that a restore needs the drives
    #[arg(long, conflicts_with = "data")]
    no_data: bool,
    /// Upload at most this much object data per second, or with 0 any amount [default: unchanged, at first 0]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    rate: Option<u64>,
    /// Keep each file under Object Lock for this long after it was last needed, or with 0 not at all. A lock cannot be shortened
    /// [default: unchanged, at first 0]
    #[arg(long, value_name = "DURATION", value_parser = |text: &str| if text == "0" { Ok(Duration::ZERO) } else { parse_duration(text) })]
    lock: Option<Duration>,
    #[command(flatten)]
    location: LocationArgs,
    /// Begin a new backup if the present location has lost all its files. First check that it is mounted
    #[arg(long)]
    start_over: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Args)]
pub struct DisableArgs {
    /// Disable and delete the backup on the cluster's own drives, instead of the external one
    #[arg(long)]
    drives: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Args)]
pub struct BucketArgs {
    /// Bucket name
    bucket: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn set_bucket(BucketArgs { bucket, yes, connection }: BucketArgs, excluded: bool) -> anyhow::Result<()> {
    let client = connection.client()?;
    output::confirm(
        yes || !excluded,
        &format!("Exclude {bucket}, so that no restore brings its objects back once they are lost or deleted?"),
    )?;
    let text =
        format!("the external backup {} the objects of {bucket}\n", if excluded { "excludes" } else { "includes" });
    let response = client.call(endpoints::SET_BUCKET_BACKUP, &BucketBackupRequest { bucket, excluded }).await?;
    output::print(connection.json, &response, text)
}

pub async fn enable(args: EnableArgs) -> anyhow::Result<()> {
    let EnableArgs { url, window, data, no_data, rate, lock, start_over, location, yes, connection, .. } = args;
    let client = connection.client()?;
    let Some(url) = url else {
        let response = client.call(endpoints::ENABLE_DRIVE_BACKUP, &Empty {}).await?;
        return output::print(connection.json, &response, "the backup on the drives is enabled\n".to_owned());
    };
    let s3 = location.s3_access(&url)?;
    let new = Location::parse(&url, s3.clone())?.to_string();
    let status = client.call(endpoints::GET_BACKUPS, &Empty {}).await?;
    if let Some(old) = status.backups.iter().find_map(|it| it.location.as_ref()).filter(|old| **old != new) {
        output::notice(format_args!("this replaces the backup in {old}. {EXTERNAL_ENDS}"));
        output::confirm(yes, "Replace it?")?;
    }
    if no_data && status.backups.iter().any(|it| it.data.is_some_and(|data| data.enabled)) {
        output::notice(
            "new objects will not be backed up, and the restore points for new drives expire with the window",
        );
        output::confirm(yes, "Stop backing up the object data?")?;
    }
    if start_over {
        output::notice(
            "if the location is empty, its restore points and the objects in remote storage classes are given up",
        );
        output::confirm(yes, "Start over?")?;
    }
    // Create a key only for a new location. For an existing backup, a missing key file means a mistyped path.
    let key_path = location.key_path()?;
    let has_new_key =
        status.backups.iter().all(|it| it.location.as_ref() != Some(&new)) && create_key_if_missing(key_path)?;
    let window_seconds =
        window.map(|window| window.as_secs()).or(status.backups.iter().find_map(|it| it.window_seconds));
    let request = EnableExternalRequest {
        url,
        key: location.key()?.to_hex(),
        window_seconds: window_seconds.unwrap_or(WINDOW_SECONDS_DEFAULT),
        s3,
        data: (data || no_data).then_some(data),
        start_over,
        bytes_per_second: rate,
        lock_seconds: lock.map(|lock| lock.as_secs()),
    };
    let mut progress = output::Progress::new();
    let enabled = loop {
        match client.call(endpoints::ENABLE_EXTERNAL_BACKUP, &request).await {
            Err(ClientError::Api(error)) if error.code == ErrorCode::StillChecking => progress.message(&error.message),
            result => break result,
        }
    };
    drop(progress);
    // Remove a new key only if the request was refused. After any other error, the server may be using the key.
    let is_refused = matches!(&enabled, Err(ClientError::Api(error)) if matches!(error.code, ErrorCode::Conflict | ErrorCode::InvalidRequest));
    if has_new_key && is_refused && is_unused(&client, &new).await {
        std::fs::remove_file(key_path).with_context(|| format!("cannot remove {}", key_path.display()))?;
    } else if has_new_key {
        output::notice(format_args!(
            "created the key {}. Store a copy off this machine: without it, the backup cannot be restored",
            key_path.display()
        ));
    }
    let enabled = enabled?;
    output::print(connection.json, &enabled, describe(&enabled).into())
}

/// Whether the server confirms that no backup uses `location`. A refused request to enable it does not prove that, because the
/// request may have been a retry of one that succeeded.
async fn is_unused(client: &Client, location: &str) -> bool {
    let status = client.call(endpoints::GET_BACKUPS, &Empty {}).await;
    status.is_ok_and(|status| status.backups.iter().all(|it| it.location.as_deref() != Some(location)))
}

fn describe(enabled: &EnabledExternal) -> Text {
    let mut text = Text::default();
    if enabled.read_only {
        text.line(format!(
            "the server now reads {} with these settings. It does not write there: see `cairn backup status`",
            enabled.location
        ));
        return text;
    }
    if enabled.needs_takeover {
        text.line(format!("the backup is now in {}, but nothing is written there yet", enabled.location));
        text.line("its files are an outdated copy, or another copy of this cluster writes them. If you have copied them there, run `cairn backup take-over`");
        return text;
    }
    let window = duration::elapsed(enabled.window_seconds);
    if enabled.data {
        text.line(format!("the metadata and the object data are now backed up to {}", enabled.location));
        text.list([format!(
            "the restore window is {window}; once the first upload has finished, a restore needs only the backup key, the credentials and any master keys"
        )]);
    } else {
        text.line(format!("the metadata is now backed up to {}", enabled.location));
        text.list([
            format!("deleted and overwritten data keeps its space for {window}"),
            "object data is not copied, and a restore needs the drives; add --data to copy it".to_owned(),
        ]);
    }
    text.list(
        enabled.bytes_per_second.map(|rate| format!("at most {} of object data is uploaded per second", bytes(rate))),
    );
    text.list(enabled.lock_seconds.map(|seconds| format!("files outlast their deletion by {}; the bucket needs a lifecycle rule for noncurrent versions to free their space", duration::elapsed(seconds))));
    text.list(["`cairn backup status --wait` waits for the first backup"]);
    let unchecked = enabled.unchecked_nodes.iter();
    text.list(
        unchecked.map(|node| format!("node {node} is down: if it has the repair role, it must mount the directory")),
    );
    text
}

/// Creates a random key file unless `path` exists, and returns whether it did. The file is synced, so that a crash cannot lose a
/// key with which the server has already encrypted files.
fn create_key_if_missing(path: &Path) -> anyhow::Result<bool> {
    takeover::require_outside_data(path)?;
    if !path.symlink_metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound) {
        return Ok(false);
    }
    cairn_node::config::host::require_volume(path)?;
    let mut key = [0; 32];
    SystemEntropy.fill(&mut key);
    let written = key_files::write_temporary(path, (BackupKey::from_bytes(key).to_hex() + "\n").as_bytes());
    written.and_then(|()| key_files::sync_parent(path)).with_context(|| format!("cannot create {}", path.display()))?;
    Ok(true)
}

pub async fn take_over(yes: bool, connection: &ConnectionArgs) -> anyhow::Result<()> {
    let client = connection.client()?;
    output::notice("no other copy of this cluster will be backed up to the location, so do this only on production");
    output::confirm(yes, "Make this cluster the owner of the external backup?")?;
    let taken = client.call(endpoints::TAKE_OVER_BACKUP, &Empty {}).await?;
    // If no new timeline was needed, wait until the backup has run once more. That run clears the warning about a rival cluster,
    // unless the rival is still running.
    let started = Instant::now();
    while taken.timeline.is_none() && started.elapsed() < DISMISSAL_TIMEOUT {
        let status = client.call(endpoints::GET_BACKUPS, &Empty {}).await?;
        if status.backups.iter().all(|it| it.rival_index.is_none()) {
            break;
        }
        tokio::time::sleep(super::POLL_INTERVAL).await;
    }
    let text = match taken.timeline {
        Some(timeline) => format!(
            "the external backup continues in timeline {timeline}. The earlier ones are kept, so a restore needs `--timeline \
             {timeline}`\n`cairn backup status --wait` waits for its first backup\n"
        ),
        None => "this cluster owns the location; if `cairn backup status` keeps warning, the other copy still runs\n"
            .to_owned(),
    };
    let replicas = "any replicas are being compared, because the other copy may have changed them: see `cairn replication \
                    status`. If a repair of a replica was already running, repeat it afterwards\n";
    output::print(connection.json, &taken, text + replicas)
}

pub async fn disable(DisableArgs { drives, yes, connection }: DisableArgs) -> anyhow::Result<()> {
    let client = connection.client()?;
    let target = if drives { BackupTarget::Drives } else { BackupTarget::External };
    let status = client.call(endpoints::GET_BACKUPS, &Empty {}).await?;
    if let Some(current) = status.backups.iter().find(|it| it.target == target && it.enabled) {
        match &current.location {
            Some(location) => output::notice(format_args!("the backup in {location} stops. {EXTERNAL_ENDS}")),
            None => output::notice(DRIVES_END),
        }
        output::confirm(yes, &format!("Disable the {}?", backup::name(target)))?;
        client.call(endpoints::DISABLE_BACKUP, &BackupRequest { target }).await?;
    }
    output::print(connection.json, &Empty {}, format!("the {} is disabled\n", backup::name(target)))
}
