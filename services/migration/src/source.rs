//! The bucket that a migration copies. S3 and file sources both report failures as an [`S3Error`], which says what the caller
//! should do.

use core::ops::Range;

use cairn_core::WallTime;
use cairn_events::{Target, TargetError};
use cairn_s3_client::{ListQuery, Listed, ObjectRef, RemoteBucket, S3Error};
use cairn_state_machine::rows::migration::MigrationSettings;
use tokio::time::Instant;

use crate::file_keys::{Entry, FileKeys};
use crate::files::{FileBucket, Files};
use crate::object::{SourceBody, SourceKey, SourceObject};
use crate::s3_keys::S3Keys;

#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "there is one for each pass or request")]
pub enum Source {
    S3(RemoteBucket),
    Files(FileBucket),
}

impl Source {
    pub fn new(files: &Files, target: &Target, bucket: &str) -> Result<Self, TargetError> {
        Ok(match target.files() {
            Some(bandwidth) => Self::Files(files.bucket(&target.row.address, bucket).with_bandwidth(bandwidth.clone())),
            None => Self::S3(target.s3()?.bucket(bucket)),
        })
    }

    /// Checks that the bucket exists and can be listed.
    pub async fn check(&self) -> Result<(), S3Error> {
        match self {
            Self::S3(bucket) => bucket.check().await,
            Self::Files(bucket) => bucket.run(|drives, name| drives.check_bucket(name)).await,
        }
    }

    /// An upper bound of the milliseconds by which the source's clock is behind `now`. `None` if no lag is measurable.
    pub(crate) async fn clock_lag(&self, now: WallTime) -> Result<Option<u64>, S3Error> {
        let Self::S3(bucket) = self else { return Ok(None) };
        let sent = Instant::now();
        let lag = bucket.server_time().await?.map(|time| now.0.saturating_sub(time.0));
        let latency = u64::try_from(sent.elapsed().as_millis()).unwrap_or(u64::MAX);
        Ok(lag.filter(|lag| *lag >= 1000).map(|lag| lag.saturating_add(latency)))
    }

    pub fn keys(&self, all_versions: bool, after: Option<String>) -> SourceKeys {
        match self {
            Self::S3(bucket) => SourceKeys::S3(Box::new(S3Keys::new(bucket.clone(), all_versions, after))),
            Self::Files(bucket) => SourceKeys::Files(Box::new(FileKeys::new(bucket.clone(), all_versions, after))),
        }
    }

    /// The versions that one key has now.
    pub(crate) async fn versions(&self, settings: &MigrationSettings, key: &str) -> Result<Vec<Listed>, S3Error> {
        match self {
            Self::S3(bucket) => S3Keys::versions(bucket.clone(), settings, key).await,
            Self::Files(bucket) => bucket.versions(key, settings.all_versions).await,
        }
    }

    /// Looks up the time of `newest` with the milliseconds that an HTTP header lacks. `None` if it is no longer the newest
    /// version.
    pub(crate) async fn exact_time(&self, newest: &Listed) -> Result<Option<WallTime>, S3Error> {
        let Self::S3(bucket) = self else { return Ok(Some(newest.modified)) };
        let current = ListQuery { prefix: &newest.key, max_keys: Some(1), ..ListQuery::default() };
        let versions = match newest.version {
            Some(_) => bucket.list_versions(&newest.key, None, Some(1)).await?.versions,
            None => bucket.list(current).await?.objects,
        };
        let is_same = |it: &&Listed| (&it.key, &it.version) == (&newest.key, &newest.version);
        // Compare the seconds too, because a null version may have been replaced by another with the same id.
        let time = versions.iter().find(is_same).map(|it| it.modified);
        Ok(time.filter(|time| time.0 / 1000 == newest.modified.0 / 1000))
    }

    pub(crate) async fn head(&self, object: ObjectRef<'_>) -> Result<SourceObject, S3Error> {
        match self {
            Self::S3(bucket) => bucket.head(object).await.map(SourceObject::from),
            Self::Files(bucket) => Ok(bucket.get(object, 0..0).await?.0),
        }
    }

    pub(crate) async fn get(
        &self,
        object: ObjectRef<'_>,
        range: Range<u64>,
    ) -> Result<(SourceObject, SourceBody), S3Error> {
        match self {
            Self::S3(bucket) => bucket.get(object, Some(range)).await.map(|it| (it.head.into(), it.body)),
            Self::Files(bucket) => bucket.get(object, range).await,
        }
    }

    pub(crate) async fn tags(&self, object: ObjectRef<'_>) -> Result<Vec<(String, String)>, S3Error> {
        match self {
            Self::S3(bucket) => bucket.tags(object).await,
            Self::Files(bucket) => Ok(bucket.version(object).await?.tags),
        }
    }
}

/// The keys of a source, in ascending order.
#[derive(Debug)]
pub enum SourceKeys {
    S3(Box<S3Keys>),
    Files(Box<FileKeys>),
}

impl SourceKeys {
    /// After an error, the call can be repeated.
    pub async fn next(&mut self) -> Result<Option<SourceKey>, S3Error> {
        let of_versions =
            |versions: Vec<Listed>| SourceKey { name: versions[0].key.clone(), versions, ..SourceKey::default() };
        match self {
            Self::S3(keys) => Ok(keys.next().await?.map(of_versions)),
            Self::Files(keys) => Ok(keys.next().await?.map(|entry| match entry {
                Entry::Key(key) => key,
                Entry::CommonPrefix(_) => unreachable!("this listing has no delimiter"),
            })),
        }
    }
}
