//! The restored rows, and the objects that a request selects from them.

use cairn_admin_api::format::timestamp;
use cairn_core::{BucketId, BucketName, LogIndex, ObjectKey, WallTime};
use cairn_metadata::query::{
    self, ListEntry, ListRequest, ListStart, Moment, MomentError, VersionEntry, VersionRequest, VersionStart,
};
use cairn_metadata::restore::Restored;
use cairn_state_machine::past::{AsOf, PastRows};
use cairn_state_machine::rows::backup::LogPoint;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::migration::MigrationRow;
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::{Row, RowError, RowSource};

use super::Request;

const PAGE_OBJECTS: usize = 1000;

pub struct Rows {
    pub source: Box<dyn RowSource + Send + Sync>,
    pub timeline: LogIndex,
    pub point: LogPoint,
    pub bytes_read: u64,
    /// Set if a bucket is read from its history, at this time.
    past: Option<(AsOf, WallTime)>,
    /// It owns the files of `source`.
    _restored: Restored,
}

#[derive(Debug, Clone)]
pub struct Bucket {
    pub id: BucketId,
    pub name: BucketName,
}

/// A version, which may be a delete marker.
#[derive(Debug)]
pub struct Object {
    pub key: ObjectKey,
    pub row: ObjectRow,
    pub is_current: bool,
}

impl Object {
    /// `None` for a delete marker.
    pub fn bytes(&self) -> Option<u64> {
        self.row.object().map(|(attributes, _)| attributes.size)
    }
}

/// Where a page of objects begins.
#[derive(Debug)]
enum Position {
    Current(Option<ListStart>),
    AllVersions(Option<VersionStart>),
}

impl Position {
    fn first(all_versions: bool) -> Self {
        if all_versions { Self::AllVersions(None) } else { Self::Current(None) }
    }
}

pub struct Pages<'a> {
    rows: &'a Rows,
    bucket: BucketId,
    path: &'a str,
    next: Option<Position>,
}

impl Pages<'_> {
    /// `None` at the end. A page can be empty.
    pub async fn next(&mut self) -> Result<Option<Vec<Object>>, RowError> {
        // Let the caller notice a signal between two pages.
        tokio::task::yield_now().await;
        let Some(position) = self.next.take() else { return Ok(None) };
        let (mut objects, next) = self.rows.page(self.bucket, self.path, position, PAGE_OBJECTS)?;
        self.next = next;
        // A path without a final slash names an object, a folder or both, but is not the beginning of other names.
        if !self.path.is_empty() && !self.path.ends_with('/') {
            objects.retain(|object| matches!(object.key.as_str().as_bytes().get(self.path.len()), None | Some(b'/')));
        }
        Ok(Some(objects))
    }
}

impl Rows {
    pub fn new(restored: Restored, timeline: LogIndex, bytes_read: u64) -> Self {
        let (source, point) = (Box::new(restored.rows()), restored.point());
        Self { source, timeline, point, bytes_read, past: None, _restored: restored }
    }

    /// The time whose objects are read.
    pub fn time(&self) -> WallTime {
        self.history_time().unwrap_or(self.point.time)
    }

    pub fn history_time(&self) -> Option<WallTime> {
        self.past.map(|(_, time)| time)
    }

    /// From now on, reads the bucket as it was at `time`. Returns false, and changes nothing, if its history does not have that time.
    pub fn read_history(&mut self, name: &BucketName, time: WallTime) -> Result<bool, RowError> {
        let Some((bucket, _)) = query::bucket_by_name(&*self.source, name)? else { return Ok(false) };
        let rows = (&*self.source, self.point.index);
        match query::resolve_moment(rows, bucket, &Moment::Time(time), self.point.time) {
            Ok(index) => self.past = Some((AsOf { bucket, index, administrator: true }, time)),
            Err(MomentError::Rows(error)) => return Err(error),
            Err(_) => return Ok(false),
        }
        Ok(true)
    }

    /// The bucket of this name, or all.
    pub fn buckets(&self, name: Option<&BucketName>) -> anyhow::Result<Vec<Bucket>> {
        let Some(name) = name else {
            let all = query::buckets(&*self.source, None, usize::MAX)?;
            return Ok(all.into_iter().map(|(name, id, _)| Bucket { id, name }).collect());
        };
        match query::bucket_by_name(&*self.source, name)? {
            Some((id, _)) => Ok(vec![Bucket { id, name: name.clone() }]),
            None => anyhow::bail!(
                "there was no bucket {name} at {}. Leave out its name to list the buckets, or name an earlier time with --to",
                timestamp(self.time())
            ),
        }
    }

    /// Names the buckets whose rows lack some of their objects.
    pub fn warnings(&self, buckets: &[Bucket]) -> Result<Vec<String>, RowError> {
        let mut warnings = Vec::new();
        for Bucket { id, name } in buckets {
            let row = BucketRow::require(&*self.source, id)?;
            if MigrationRow::get(&*self.source, id)?.is_some_and(|migration| !migration.state.has_ended()) {
                warnings.push(format!(
                    "bucket {name} was being migrated, and lacks the objects that were still at its source"
                ));
            } else if row.filling.is_some() {
                warnings.push(format!("bucket {name} is a fork that was not complete yet"));
            } else if row.round.is_some() {
                warnings.push(format!(
                    "bucket {name} was being copied from the primary site, and has only some of those changes"
                ));
            }
        }
        Ok(warnings)
    }

    pub fn objects<'a>(&'a self, bucket: &Bucket, request: &'a Request) -> Pages<'a> {
        Pages { rows: self, bucket: bucket.id, path: &request.path, next: Some(Position::first(request.all_versions)) }
    }

    /// Whether other objects need a directory with the name of this key.
    pub fn is_folder(&self, bucket: BucketId, key: &ObjectKey, all_versions: bool) -> Result<bool, RowError> {
        let (prefix, mut next) = (format!("{}/", key.as_str()), Some(Position::first(all_versions)));
        while let Some(position) = next {
            let objects;
            (objects, next) = self.page(bucket, &prefix, position, 1)?;
            if objects.iter().any(|object| object.bytes().is_some()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn page(
        &self,
        bucket: BucketId,
        prefix: &str,
        position: Position,
        limit: usize,
    ) -> Result<(Vec<Object>, Option<Position>), RowError> {
        let past = self.past.map(|(as_of, _)| PastRows(&*self.source, as_of));
        let rows: &dyn RowSource = match &past {
            Some(past) => past,
            None => &*self.source,
        };
        let mut objects = Vec::new();
        match position {
            Position::Current(start_after) => {
                let page = query::list(rows, &ListRequest { bucket, prefix, delimiter: None, start_after, limit })?;
                for entry in page.entries {
                    if let ListEntry::Object { key, row } = entry {
                        objects.push(Object { key, row, is_current: true });
                    }
                }
                Ok((objects, page.next.map(|next| Position::Current(Some(next)))))
            }
            Position::AllVersions(start_after) => {
                let request = VersionRequest { bucket, prefix, delimiter: None, start_after, limit };
                let page = query::list_versions(rows, &request)?;
                for entry in page.entries {
                    if let VersionEntry::Version { key, row, latest } = entry {
                        objects.push(Object { key, row, is_current: latest });
                    }
                }
                Ok((objects, page.next.map(|next| Position::AllVersions(Some(next)))))
            }
        }
    }
}
