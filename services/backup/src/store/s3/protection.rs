//! Object Lock on the files of a backup, and reads of their earlier versions.
//!
//! An attacker who controls the cluster has the key and the credentials, and can thus overwrite or hide any file. The attacker
//! cannot change the locked versions, or the times that the server has given them. A pack's name cannot be known before the pack
//! is written, so its oldest version is the genuine one.

use std::time::Duration;

use bytes::Bytes;
use cairn_core::WallTime;
use cairn_s3_client::{Listed, RemoteRetention, VersionMarker};
use http::{HeaderMap, Method};
use tokio::time::Instant;

use super::S3Store;
use crate::name::{FileName, OWNER_PREFIX, PACK_DIRECTORY, PREFIXES, parse_pack_name};
use crate::store::{FILES_MAX, ListedPack, Protection, StoreError};

const CLOCK_READING_AGE_MAX: Duration = Duration::from_secs(600);
const CACHED_VERSIONS_MAX: usize = 16_384;

const MODE: &str = "x-amz-object-lock-mode";
const RETAIN_UNTIL: &str = "x-amz-object-lock-retain-until-date";

/// `require_server_dates` writes a temporary file of this name, and tries to backdate it with this header of MinIO.
const DATE_CHECK_NAME: &str = "date-check";
const CHOSEN_DATE: &str = "x-minio-source-mtime";
/// 2001-09-09: the date to which that check tries to backdate its file.
const DATE_CHECK_TIME: WallTime = WallTime(1_000_000_000_000);

/// The versions of one file that are earlier than [`Protection::as_of`].
struct Versions {
    name: String,
    /// The newest version, which may be a delete marker.
    newest: Listed,
    /// The oldest version that is not a delete marker.
    oldest: Option<Listed>,
}

impl Versions {
    fn to_read(&self) -> Option<&Listed> {
        if self.name.starts_with(PACK_DIRECTORY) {
            self.oldest.as_ref()
        } else {
            Some(&self.newest).filter(|it| !it.is_delete_marker)
        }
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn http_date(headers: &HeaderMap, name: &str) -> Option<WallTime> {
    let since_epoch =
        httpdate::parse_http_date(text(headers, name)?).ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
    Some(later(WallTime(0), since_epoch))
}

fn later(time: WallTime, by: Duration) -> WallTime {
    WallTime(time.0.saturating_add(by.as_millis() as u64))
}

/// A retention in governance mode does not count, because it can be lifted.
fn locked_until(headers: &HeaderMap) -> Option<WallTime> {
    text(headers, MODE).filter(|mode| *mode == "COMPLIANCE")?;
    cairn_admin_api::format::parse_timestamp(text(headers, RETAIN_UNTIL)?)
}

impl S3Store {
    pub(super) fn is_protected(&self) -> bool {
        self.location.protection != Protection::default()
    }

    /// Refuses writes if the backup is read as of an earlier time. An attacker may have written files since then, and the backup
    /// job would reuse any file that has the expected name.
    pub(super) fn require_writable(&self) -> Result<(), StoreError> {
        if self.location.protection.as_of.is_none() {
            return Ok(());
        }
        Err(self.unavailable("it is read as of an earlier time, and cannot be written"))
    }

    pub(super) async fn server_time(&self) -> Result<WallTime, StoreError> {
        let reading = *self.clock.lock();
        if let Some((time, read)) = reading.filter(|(_, read)| read.elapsed() < CLOCK_READING_AGE_MAX) {
            return Ok(later(time, read.elapsed()));
        }
        let request = self
            .bucket
            .request(Method::GET)
            .query("list-type", 2)
            .query("max-keys", 1)
            .query("prefix", self.key(crate::LABEL_NAME));
        let response = self.exchange(request, None).await?;
        let time = http_date(response.headers(), "date").ok_or_else(|| self.unavailable("its response has no date"))?;
        *self.clock.lock() = Some((time, Instant::now()));
        Ok(time)
    }

    /// Returns a file's headers. It uses a GET of one byte, because the response to a failed HEAD has no error code.
    async fn headers_of(&self, name: &str) -> Result<HeaderMap, StoreError> {
        let request = self.read_request(Method::GET, name).await?.headers([("range", "bytes=0-0".to_owned())]);
        Ok(self.exchange(request, Some(name)).await?.into_parts().0.headers)
    }

    pub(super) async fn file_age(&self, name: &str) -> Result<Option<Duration>, StoreError> {
        let headers = self.headers_of(name).await?;
        let times = http_date(&headers, "date").zip(http_date(&headers, "last-modified"));
        Ok(times.map(|(now, written)| Duration::from_millis(now.0.saturating_sub(written.0))))
    }

    /// The retention for a new file: 1.5 times the lock period, which leaves time for the renewal.
    async fn new_retention(&self) -> Result<Option<RemoteRetention>, StoreError> {
        let Some(lock) = self.location.protection.lock else { return Ok(None) };
        Ok(Some(RemoteRetention { is_governance: false, until: later(self.server_time().await?, lock * 3 / 2) }))
    }

    /// The headers that lock a new file. Claims get none: every round replaces them, and a restore does not need them.
    pub(super) async fn lock_headers(&self, name: &str) -> Result<Vec<(&'static str, String)>, StoreError> {
        let Some(retention) = self.new_retention().await? else { return Ok(Vec::new()) };
        if name.starts_with(OWNER_PREFIX) {
            return Ok(Vec::new());
        }
        let (mode, until) = retention.format().map_err(|error| self.unavailable(error))?;
        Ok(vec![(MODE, mode.to_owned()), (RETAIN_UNTIL, until)])
    }

    /// Fails if the credentials can backdate a version, which would then be taken for the genuine one.
    pub(super) async fn require_server_dates(&self) -> Result<(), StoreError> {
        let request = |method| self.file_request(method, DATE_CHECK_NAME);
        let date = [(CHOSEN_DATE, cairn_admin_api::format::timestamp(DATE_CHECK_TIME))];
        let written = self.exchange(request(Method::PUT).headers(date).body(Bytes::new()), None).await?;
        let version = text(written.headers(), "x-amz-version-id");
        let read = self.exchange(request(Method::GET).query_if("versionId", version), None).await?;
        self.send(request(Method::DELETE), None).await?;
        match http_date(read.headers(), "last-modified") {
            Some(modified) if modified > DATE_CHECK_TIME => Ok(()),
            Some(_) => Err(self.unavailable(
                "it lets a client backdate a file, so a lock would not protect the backup from an attacker. \
                 Use a location that is not MinIO, or `--lock 0`",
            )),
            None => Err(self.unavailable("it does not report the date of a file")),
        }
    }

    /// Checks that a new file is locked, because some servers ignore the lock headers. Reads by version id, which also checks the
    /// permissions that packs need.
    pub(super) async fn require_locked(&self, name: &str) -> Result<(), StoreError> {
        let version = self.version_page(name, None).await?.pop().and_then(|file| file.newest.version);
        let response =
            self.exchange(self.file_request(Method::GET, name).query_if("versionId", version), Some(name)).await?;
        let reason = "it does not show a new file as locked: the bucket needs Object Lock, and the credentials s3:GetObjectRetention";
        locked_until(response.headers()).map(drop).ok_or_else(|| self.unavailable(reason))
    }

    pub(super) async fn extend_retention(&self, name: &str, until: WallTime) -> Result<(), StoreError> {
        let headers = self.headers_of(name).await?;
        let Some(retention) = self.new_retention().await? else { return Ok(()) };
        if locked_until(&headers) >= Some(until) {
            return Ok(());
        }
        let version = text(&headers, "x-amz-version-id").unwrap_or("null");
        self.bucket.put_retention(&self.key(name), version, retention).await.map_err(|error| self.unavailable(error))
    }

    /// The S3 version id with which a file must be read, or `None` for its current version.
    pub(super) async fn version_to_read(&self, name: &str) -> Result<Option<String>, StoreError> {
        if self.location.protection.as_of.is_none() && !(self.is_protected() && name.starts_with(PACK_DIRECTORY)) {
            return Ok(None);
        }
        if let Some(version) = self.versions.lock().get(name) {
            return Ok(Some(version.clone()));
        }
        let file = self.version_page(name, None).await?.into_iter().find(|file| file.name == name);
        let version = file
            .and_then(|file| file.to_read()?.version.clone())
            .ok_or_else(|| StoreError::NotFound(name.to_owned()))?;
        let mut cached = self.versions.lock();
        if cached.len() == CACHED_VERSIONS_MAX {
            cached.clear();
        }
        cached.insert(name.to_owned(), version.clone());
        Ok(Some(version))
    }

    /// The files as they were at [`Protection::as_of`].
    pub(super) async fn list_past(&self, prefix: &str) -> Result<Vec<(String, u64)>, StoreError> {
        let mut files = Vec::new();
        for prefix in PREFIXES.into_iter().filter(|it| it.starts_with(prefix)) {
            let mut page = self.version_page(prefix, None).await?;
            while let Some(last) = page.last() {
                files.extend(page.iter().filter_map(|file| Some((file.name.clone(), file.to_read()?.size))));
                if files.len() > FILES_MAX {
                    return Err(self.unavailable(format_args!("the listing has more than {FILES_MAX} files")));
                }
                page = self.version_page(prefix, Some(&last.name)).await?;
            }
        }
        Ok(files)
    }

    pub(super) async fn list_original_packs(&self, after: Option<&str>) -> Result<Vec<ListedPack>, StoreError> {
        let listed = |versions: Versions| {
            let file = parse_pack_name(&versions.name, versions.oldest?.size)?;
            Some(ListedPack { file, is_deleted: versions.newest.is_delete_marker })
        };
        Ok(self.version_page(&format!("{PACK_DIRECTORY}/"), after).await?.into_iter().filter_map(listed).collect())
    }

    /// Lists the next readable files after `after`, with their versions. The result is empty only at the end. It may take many
    /// requests, which only the caller's timeout bounds.
    async fn version_page(&self, prefix: &str, after: Option<&str>) -> Result<Vec<Versions>, StoreError> {
        let mut marker = after.map(|name| VersionMarker { key: self.key(name), version: None });
        let mut files: Vec<Versions> = Vec::new();
        loop {
            let page = self.bucket.list_versions(&self.key(prefix), marker.as_ref(), None).await;
            let page = page.map_err(|error| self.unavailable(error))?;
            for version in page.versions {
                let Some(name) = version.key.strip_prefix(&self.location.prefix).filter(|name| Some(*name) > after)
                else {
                    continue;
                };
                // A listing may truncate times to seconds, so also skip the versions from the same second as `as_of`.
                if self.location.protection.as_of.is_some_and(|as_of| version.modified.0 / 1000 >= as_of.0 / 1000) {
                    continue;
                }
                let original = Some(version.clone()).filter(|it| !it.is_delete_marker);
                match files.last_mut().filter(|file| file.name == name) {
                    Some(file) => file.oldest = original.or(file.oldest.take()),
                    None => files.push(Versions { name: name.to_owned(), oldest: original, newest: version }),
                }
            }
            marker = page.next;
            // The versions of the last file may continue on the next page.
            let unfinished = if marker.is_some() { files.pop() } else { None };
            files.retain(|file| {
                file.to_read().is_some_and(|it| {
                    FileName::parse(&file.name).is_some() || parse_pack_name(&file.name, it.size).is_some()
                })
            });
            if marker.is_none() || !files.is_empty() {
                return Ok(files);
            }
            files.extend(unfinished);
        }
    }
}
