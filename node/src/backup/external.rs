//! Enables the external backup, or takes its location over. Nothing is committed until the location has been tested.
//!
//! ```text
//! parse -> not inside a drive, not this cluster -> has the data -> write the label -> other nodes see the same label -> commit
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::backup::{BackupTarget, EnableExternalRequest, EnabledExternal};
use cairn_admin_api::format::bytes;
use cairn_admin_api::{ApiError, ErrorCode};
use cairn_backup::store::{BackupStore as _, DirectoryStore, Location, S3Location, S3Store, StoreError};
use cairn_backup::{BackupError, Catalog, LABEL_NAME, Repository, pack_name};
use cairn_core::{BucketName, LogIndex};
use cairn_metadata::{View, query};
use cairn_offsite::RelocationCheck;
use cairn_state_machine::operation::BackupChange;
use cairn_state_machine::rows::backup::{
    self as rows, BACKUP_SECRETS_BYTES_MAX, BackupDestination, BackupOptions, BackupRow,
};
use cairn_state_machine::rows::pack::{CopyLedgerRow, PackRow};
use cairn_state_machine::rows::quarantine::QuarantineRow;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::standby::{Pairing, Site};
use cairn_state_machine::{Operation, Outcome, Rejection, Row};
use futures::future::join_all;

use super::service::BackupService;
use super::{BackupAccess, ExternalSettings};
use crate::api_error::{AdminError, Result, conflict, invalid, refuse_in_drill, unavailable};
use crate::config::takeover::require_outside_data;
use crate::peers::forward;
use crate::peers::rpc::BACKUP_LABEL;
use crate::status::nodes::id_of;

const WINDOW_SECONDS_MAX: u64 = 365 * 24 * 3600;
const LOCK_SECONDS_MIN: u64 = 60;

/// The lowest rate, in bytes per second. A lower value was probably given without its unit.
const RATE_MIN: u64 = 16 * 1024;

/// The limit on timeline ids. A recovery continues the log above every timeline, and log indexes must fit in 48 bits.
const TIMELINE_MAX: LogIndex = LogIndex(3 << 46);

/// Shorter than the admin client's timeout, so that the client receives the error.
const METADATA_CHECK_TIMEOUT: Duration = Duration::from_secs(180);

/// How long one node may take to check the backup directory.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
const RPC_TIMEOUT: Duration = Duration::from_secs(25);

pub async fn enable(service: Arc<BackupService>, request: EnableExternalRequest) -> Result<EnabledExternal> {
    let mut relocation =
        service.relocation.try_lock().map_err(|_| unavailable("another request is changing the backup"))?;
    let may_start_over = request.start_over;
    let change = Change::prepare(&service, request).await?;
    if let Location::Directory(dir) = &change.location
        && !change.is_same_place
        && !change.read_only
    {
        crate::config::host::require_volume(dir).map_err(invalid)?;
    }
    let catalog = change.examine_location(&service).await?;
    let Change { before, repository, is_same_place, read_only, .. } = &change;
    let starts_over = *is_same_place && !read_only && before.progress.last.is_some() && catalog.is_blank();
    if starts_over && !may_start_over {
        return Err(conflict(BackupError::Emptied));
    }
    let checked = service.nodes.client.read().await?.into_rows_only();
    if !starts_over {
        change.require_data(&service, &checked, &mut relocation).await?;
    }
    if !is_same_place && !read_only && before.destination.is_some() {
        require_intact_metadata(repository).await?;
    }
    let generation = RecoveryRow::get(&checked, &())?.map_or(LogIndex(0), |recovery| recovery.generation);
    let needs_takeover = !is_same_place && !repository.ownership().await.map_err(conflict)?.admits(before, generation);
    let committed = async {
        let unchecked_nodes = change.label_location(&service).await?;
        change.commit(&service, &checked).await.map(|()| unchecked_nodes)
    };
    let committed = committed.await;
    // Remove the new label only after a conflict. After any other error, the settings may have been committed.
    if committed.as_ref().is_err_and(|error| error.0.code == ErrorCode::Conflict)
        && !catalog.has_label()
        && let Err(error) = repository.remove_label().await
    {
        tracing::warn!(%error, "cannot remove the label from a backup location that was refused");
    }
    let unchecked_nodes = committed?;
    if starts_over {
        let (_, row) = service.open(BackupTarget::External).await?;
        let timeline = LogIndex(cairn_backup::current_timeline(&checked, &row)?.0 + 1);
        service.change(BackupChange::TakeOver { configured: row.configured, timeline }).await?;
    }
    Ok(EnabledExternal {
        read_only: change.read_only,
        needs_takeover,
        location: change.location.to_string(),
        window_seconds: change.destination.window_seconds,
        unchecked_nodes,
        data: change.options.copies_data,
        bytes_per_second: change.options.bytes_per_second,
        lock_seconds: change.options.lock_seconds,
    })
}

/// A validated request to enable the external backup, at a new location or at the current one.
struct Change {
    /// The view in which the request was validated, and the backup's row in it.
    view: View,
    before: BackupRow,
    settings: ExternalSettings,
    options: BackupOptions,
    location: Location,
    repository: Repository,
    destination: BackupDestination,
    is_same_place: bool,
    read_only: bool,
}

impl Change {
    /// Validates the request against the metadata, without any I/O at the location.
    async fn prepare(service: &BackupService, request: EnableExternalRequest) -> Result<Self> {
        let view = service.nodes.client.read().await?.into_rows_only();
        let before = BackupRow::of(&view, rows::BackupTarget::External)?;
        let mut options = options(&view, before.options(), &request)?;
        options.copies_data |= before.destination.is_none() && request.data.is_none();
        let EnableExternalRequest { url, key, window_seconds, s3, .. } = request;
        if window_seconds > WINDOW_SECONDS_MAX {
            return Err(invalid("the restore window must be at most a year"));
        }
        if s3.as_ref().is_some_and(|s3| s3.session_token.is_some()) {
            return Err(invalid("temporary credentials expire: give the backup an access key without a session token"));
        }
        // An unfinished recovery normally forbids this change. Allow it if objects are being restored from the external backup,
        // because the server may need new credentials to read them.
        let is_restoring = RecoveryRow::unfinished(&view)?.is_some() && CopyLedgerRow::read(&view)?.totals.packs > 0;
        refuse_in_drill(&view)?;
        if !is_restoring {
            require_no_recovery(service).await?;
        }
        let (access, settings) = (&service.access, ExternalSettings { url, key, s3 });
        let new_url = settings.parse(options).map_err(invalid)?.0.to_string();
        let is_same_place = before.destination.as_ref().is_some_and(|to| to.url == new_url);
        options.as_of = before.options().as_of.filter(|_| is_same_place);
        let read_only = is_restoring || options.as_of.is_some();
        let (location, repository) = access.open(&settings, options).map_err(invalid)?;
        let stored_options = Some(options).filter(|options| *options != BackupOptions::default());
        let destination =
            BackupDestination { window_seconds, options: stored_options, ..access.destination(&location, &settings) };
        if destination.encrypted_secrets.len() > BACKUP_SECRETS_BYTES_MAX {
            return Err(invalid(format_args!(
                "the credentials and CA certificates exceed {BACKUP_SECRETS_BYTES_MAX} bytes"
            )));
        }
        Ok(Self { view, before, settings, options, location, repository, destination, is_same_place, read_only })
    }

    /// Checks that the location is suitable, without changing it.
    async fn examine_location(&self, service: &BackupService) -> Result<Catalog> {
        let Self { view, before, settings, location, repository, .. } = self;
        let access = &service.access;
        match location {
            Location::Directory(path) => within_timeout(path, require_outside(access, path)).await?,
            Location::S3(bucket) => require_other_cluster(service, bucket).await?,
        }
        let catalog = repository.catalog().await.map_err(conflict)?;
        // A restore with --as-of ignores the files written after that time, because they may be forged. That filter is dropped at
        // a new location, so refuse one that may have those files: a copy of the old location, or another spelling of its URL.
        if before.options().as_of.is_some() && !self.is_same_place && catalog.file_count() > 1 {
            return Err(conflict(
                "after a restore with --as-of, a new location must have no files of the old backup, other than packs/",
            ));
        }
        // Refuse a new key while there is remote data. If only the packs were copied to the location, its new label would name
        // the new key, and the old key, which those packs need, would then be refused.
        let previous = before.destination.as_ref().and_then(|destination| access.settings(destination));
        let changes_key = previous.is_some_and(|it| !it.key.eq_ignore_ascii_case(&settings.key));
        if changes_key && CopyLedgerRow::read(view)?.totals.remote_bytes > 0 {
            return Err(conflict(
                "the data of remote storage classes is encrypted with another key: name the backup's present key file",
            ));
        }
        Ok(catalog)
    }

    /// Initializes the backup's label file, unless read-only. Returns the nodes that are down and so could not check that file.
    async fn label_location(&self, service: &BackupService) -> Result<Vec<String>> {
        let Self { location, repository, .. } = self;
        let tested = if self.read_only {
            repository.probe().await
        } else {
            repository.initialize(&*service.access.entropy).await
        };
        tested.map_err(conflict)?;
        match location {
            Location::Directory(path) => require_shared(service, path).await,
            Location::S3(_) => Ok(Vec::new()),
        }
    }

    /// If the backup may have the only copy of some data, checks that the location has that data intact.
    async fn require_data(&self, service: &BackupService, view: &View, relocation: &mut RelocationCheck) -> Result<()> {
        let Some(reason) = service.sole_copy().await? else { return Ok(()) };
        // Verifying a new location can take several requests, and `relocation` holds the progress. Keep it only while the check
        // is unfinished: after a failure the operator may replace any file, so the check must start over.
        let mut check = std::mem::take(relocation);
        let needs_all = self.is_same_place || service.drives_may_lack_data().await?;
        let missing = cairn_offsite::missing_packs(&self.repository, view).await;
        let missing = missing.map_err(|error| conflict(format_args!(
            "the packs cannot be listed ({error}). Copy the files in packs/ there first, and keep the key. The backup cannot start empty, because {reason}"
        )))?;
        if let Some(missing) = missing.iter().find(|pack| is_required(pack, needs_all, self.is_same_place)) {
            return Err(conflict(format_args!(
                "this location lacks {}. Copy the files in packs/ there first, and keep the key. The backup cannot start empty, because {reason}",
                pack_name(&missing.file)
            )));
        }
        if self.is_same_place {
            return Ok(());
        }
        let remaining_bytes = check.step(&self.destination.url, &self.repository, view, needs_all).await;
        if matches!(remaining_bytes, Ok(1..)) {
            *relocation = check;
        }
        require_complete_check(remaining_bytes)
    }

    /// Stores the new destination. `checked` is the view against which the data at the location was verified.
    async fn commit(&self, service: &BackupService, checked: &View) -> Result<()> {
        let drops_lock = self.before.is_locked() && self.options.lock_seconds.is_none();
        if !self.is_same_place || drops_lock {
            // The change is rejected if data has become remote after the given index. Dropping the lock requires that no data is
            // remote, which was checked in the earlier `self.view`, so pass that index in this case.
            let change = BackupChange::ReplaceExternal(
                self.destination.clone(),
                if drops_lock { self.view.index() } else { checked.index() },
            );
            match service.nodes.client.propose(vec![Operation::Backup(change)]).await?.pop() {
                Some(Outcome::Rejected(Rejection::Conflict)) => {
                    return Err(conflict(
                        "more data became remote during the check, so nothing was changed. Run `cairn jobs pause transition`, copy the new \
                     files if the location changes, repeat the command, and resume the job",
                    ));
                }
                Some(Outcome::Rejected(rejection)) => return Err(rejection.into()),
                _ => {}
            }
        } else {
            service.change(BackupChange::SetExternal(Some(self.destination.clone()))).await?;
        }
        Ok(())
    }
}

/// Whether a backup location that lacks this pack must be refused. Without `needs_all`, only packs with remote data are required,
/// because the rest can be uploaded again. A pack that is known to be lost is not required at the current location, but must be
/// copied to a new one, because most of it may still be readable.
fn is_required(pack: &PackRow, needs_all: bool, is_same_place: bool) -> bool {
    (needs_all || pack.remote_bytes > 0) && !(pack.is_lost && is_same_place)
}

/// An option that the request omits keeps its value, so that changing only the credentials disables no protection.
fn options(view: &View, before: BackupOptions, request: &EnableExternalRequest) -> Result<BackupOptions> {
    let options = BackupOptions {
        as_of: None,
        copies_data: request.data.unwrap_or(before.copies_data),
        bytes_per_second: request.bytes_per_second.or(before.bytes_per_second).filter(|rate| *rate > 0),
        lock_seconds: request.lock_seconds.or(before.lock_seconds).filter(|seconds| *seconds > 0),
    };
    if options.lock_seconds.is_some_and(|seconds| !(LOCK_SECONDS_MIN..=WINDOW_SECONDS_MAX).contains(&seconds)) {
        return Err(invalid("the lock must last between a minute and a year"));
    }
    if options.bytes_per_second.is_some_and(|rate| rate < RATE_MIN) {
        return Err(invalid("the rate must be at least 16 KiB per second"));
    }
    // Any remote data prevents removing the lock, because the rows do not say which of it belongs to locked buckets.
    if before.lock_seconds.is_some()
        && options.lock_seconds.is_none()
        && CopyLedgerRow::read(view)?.totals.remote_bytes > 0
    {
        return Err(conflict(
            "the lock cannot be removed while remote storage classes have data: it may protect locked objects",
        ));
    }
    Ok(options)
}

/// Verifies any metadata files at a new location, because later backups will build on them without reading them.
async fn require_intact_metadata(repository: &Repository) -> Result<()> {
    let problem = match tokio::time::timeout(METADATA_CHECK_TIMEOUT, repository.verify(&|_| ())).await {
        Ok(found) => found.map_err(conflict)?.first_damaged().map(|name| format!("{name} is damaged")),
        Err(_) => Some("reading it takes too long".to_owned()),
    };
    problem.map_or(Ok(()), |problem| {
        Err(conflict(format_args!(
            "the new location has a copy of the metadata, but {problem}. Nothing was changed. Use a location with only the files in packs/"
        )))
    })
}

fn require_complete_check(remaining_bytes: Result<u64, BackupError>) -> Result<()> {
    match remaining_bytes {
        Ok(0) => Ok(()),
        Ok(remaining) => {
            let message = format_args!("reading the data at the new location: {} left", bytes(remaining));
            Err(AdminError(ApiError::new(ErrorCode::StillChecking, message)))
        }
        Err(error) => Err(conflict(format_args!(
            "the new location would have the only copy of some data, but {error}. Nothing was changed. Check the present location with \
             `cairn backup verify --all`, and copy its files again. If the file is damaged there too, first resolve what `cairn unreadable` lists"
        ))),
    }
}

/// Makes this cluster the writer of the external backup. Returns the new timeline, or `None` if it already was the writer.
pub async fn take_over(service: &BackupService) -> Result<Option<LogIndex>> {
    require_no_recovery(service).await?;
    let (repository, opened) = service.open(BackupTarget::External).await?;
    let catalog = repository.catalog().await.map_err(conflict)?;
    if catalog.file_count() == 0 {
        return Err(conflict(BackupError::NoLabel));
    }
    let ownership = repository.ownership().await.map_err(conflict)?;
    let (_, row) = service.open(BackupTarget::External).await?;
    let view = service.nodes.client.read().await?;
    let generation = RecoveryRow::get(&view, &())?.map_or(LogIndex(0), |recovery| recovery.generation);
    let rollback = QuarantineRow::get(&view, &())?.unwrap_or_default().rollback_before;
    drop(view);
    if !row.progress.is_displaced() && ownership.admits(&row, generation) {
        repository.dismiss_rivals(&ownership).await.map_err(conflict)?;
        return Ok(None);
    }
    let highest = catalog.highest_timeline().max(rollback).max(row.owner.unwrap_or_default().timeline);
    if highest >= TIMELINE_MAX {
        return Err(conflict(format_args!(
            "the location has a file of timeline {}, which no cluster can have written: delete it, and repeat the command",
            highest.0
        )));
    }
    let timeline = LogIndex(highest.0 + 1);
    service.change(BackupChange::TakeOver { configured: opened.configured, timeline }).await?;
    Ok(Some(timeline))
}

async fn require_no_recovery(service: &BackupService) -> Result<()> {
    let view = service.nodes.client.read().await?;
    refuse_in_drill(&view)?;
    match RecoveryRow::unfinished(&view)? {
        Some(_) => Err(conflict(
            "the recovery is unfinished, and may still be repeated from an external backup, so nothing is written to one: run \
             `cairn recover finish` first",
        )),
        None => Ok(()),
    }
}

async fn require_other_cluster(service: &BackupService, bucket: &S3Location) -> Result<()> {
    let store = S3Store::new(&service.access.context, bucket).map_err(invalid)?;
    let Some(node) = store.responding_node().await.map_err(conflict)? else { return Ok(()) };
    if service.nodes.list().await?.iter().any(|own| own.id == node.to_string()) {
        return Err(invalid(format_args!("{bucket} is in this cluster, so the backup would be lost together with it")));
    }
    // The ids of the other site's nodes are unknown, but both sites have the same buckets.
    let view = service.nodes.client.read().await?;
    let is_paired = Site::read(&view)?.is_some_and(|site| site.pairing == Pairing::Paired);
    let local = BucketName::new(bucket.bucket()).ok().map(|name| query::bucket_by_name(&view, &name)).transpose()?;
    if is_paired && local.flatten().is_some() {
        return Err(invalid(format_args!(
            "{bucket} seems to be at the paired site, which would copy the backup back until both sites are full. Use a third site, \
             and a bucket whose name this site does not have"
        )));
    }
    Ok(())
}

async fn require_outside(access: &BackupAccess, dir: &Path) -> Result<(), StoreError> {
    let path = dir.to_owned();
    let inside = access.context.run_blocking(dir, move || Ok(require_outside_data(&path).err())).await?;
    inside.map_or(Ok(()), |inside| {
        let (dir, drive) = (dir.display(), inside.drive.display());
        Err(StoreError::Unavailable(format!("{dir} is inside the drive {drive}; choose a directory on another disk")))
    })
}

async fn within_timeout<T>(dir: &Path, check: impl Future<Output = Result<T, StoreError>>) -> Result<T> {
    let timed_out = |_| conflict(format_args!("{} did not respond within {CHECK_TIMEOUT:?}", dir.display()));
    tokio::time::timeout(CHECK_TIMEOUT, check).await.map_err(timed_out)?.map_err(conflict)
}

/// Hashes the backup's label file. It has a random salt, so two nodes get the same hash only if they share the directory.
async fn label_hash(access: &BackupAccess, dir: &Path) -> Result<String> {
    let store = DirectoryStore::new(access.context.clone(), dir.to_owned());
    let label = async {
        require_outside(access, dir).await?;
        store.get(LABEL_NAME).await
    };
    Ok(blake3::hash(&within_timeout(dir, label).await?).to_string())
}

/// Serves [`BACKUP_LABEL`]. `None` if this node never writes the backup.
pub async fn describe_label(access: &BackupAccess, dir: PathBuf) -> Result<Option<String>> {
    if access.may_write { label_hash(access, &dir).await.map(Some) } else { Ok(None) }
}

/// Checks that every node that can become the repair leader sees this directory. Returns the nodes that are down.
async fn require_shared(service: &BackupService, dir: &Path) -> Result<Vec<String>> {
    let Some(cluster) = &service.nodes.cluster else { return Ok(Vec::new()) };
    let (expected, nodes) = (label_hash(&service.access, dir).await?, service.nodes.list().await?);
    let (alive, down): (Vec<_>, Vec<_>) =
        nodes.iter().filter(|node| !node.storage_only).partition(|node| node.is_alive());
    let mut calls = Vec::new();
    for node in alive {
        let id = id_of(node)?;
        let call = forward::call::<Option<String>>(&cluster.pool, id, BACKUP_LABEL, &dir, RPC_TIMEOUT);
        calls.extend((id != cluster.local.node).then_some(async move { (node, call.await) }));
    }
    for (node, response) in join_all(calls).await {
        let problem = match response {
            Ok(hash) if hash.as_ref().is_none_or(|hash| *hash == expected) => continue,
            Ok(_) => "it has another directory at that path".to_owned(),
            Err(error) => error.to_string(),
        };
        return Err(conflict(format_args!(
            "every node with the repair role must mount the same directory at {}, but node {} cannot use it: {problem}",
            dir.display(),
            node.name()
        )));
    }
    Ok(down.into_iter().map(|node| node.name().to_owned()).collect())
}
