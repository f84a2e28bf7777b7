//! Adds the versions that are still in a source of files to a page of ListObjectVersions.
//!
//! Each version is listed at the position that it will have once it is imported, so a listing marker stays valid.

use core::cmp::Reverse;

use cairn_core::{ObjectKey, VersionId};
use cairn_metadata::View;
use cairn_metadata::query::{VersionEntry, VersionPage, VersionRequest, VersionStart};
use cairn_s3_client::{ErrorKind, Listed};
use cairn_state_machine::rows::foreign_id::ForeignId;
use cairn_state_machine::rows::history::NEWEST;
use cairn_state_machine::rows::migration::{RANKS_MAX, ranked_version};
use cairn_state_machine::rows::object::{Attributes, Content, ObjectRow, VersionKind};

use crate::compare::{compare, is_null};
use crate::failure::ImportError;
use crate::file_keys::{Entry, FileKeys};
use crate::import::{Importer, read_key, reveal_etags};
use crate::object::etag;
use crate::source::Source;

/// Bounds the keys of the source that are read for one page. Clients may have deleted any number of them.
const SCANNED_MAX: usize = 4096;

/// The sort key of a listing: by name, and then newest version first. `None` sorts after all versions of its name.
type Position<'a> = (&'a str, Reverse<Option<VersionId>>);

fn of_entry(entry: &VersionEntry) -> Position<'_> {
    match entry {
        VersionEntry::Version { key, row, .. } => (key.as_str(), Reverse(Some(row.version))),
        VersionEntry::CommonPrefix(prefix) => (prefix, Reverse(None)),
    }
}

fn of_marker(marker: &VersionStart) -> Position<'_> {
    match marker {
        VersionStart::Before(key) => (key, Reverse(Some(NEWEST))),
        VersionStart::Version { key, version } => (key, Reverse(Some(*version))),
        VersionStart::Key(name) | VersionStart::CommonPrefix(name) => (name, Reverse(None)),
    }
}

pub(crate) async fn extend(
    importer: &Importer,
    view: &View,
    request: &VersionRequest<'_>,
    VersionPage { mut entries, mut next }: VersionPage,
) -> Result<VersionPage, ImportError> {
    let Source::Files(source) = &importer.source else {
        return Err(ImportError::Refused("the versions of an S3 source cannot be listed".to_owned()));
    };
    let settings = &importer.migration.settings;
    let start = request.start_after.as_ref().map(of_marker);
    let mut added = Vec::new();
    // The rest of the marker's key belongs on this page. Read that key only if it matches the prefix and the delimiter: the
    // client chooses the marker, and must not see keys outside the listing that it was authorized for.
    if let Some(VersionStart::Version { key, .. } | VersionStart::Before(key)) = &request.start_after
        && key.strip_prefix(request.prefix).is_some_and(|rest| request.delimiter.is_none_or(|it| !rest.contains(it)))
    {
        match source.versions(key, settings.all_versions).await {
            // The key is unreadable, so the previous page has already listed it as a single version.
            Err(error) if error.kind == ErrorKind::Permanent => {}
            versions => added = uncopied(importer, view, &versions?).await?,
        }
    }
    added.retain(|entry| Some(of_entry(entry)) > start);
    let after = start.map(|(name, _)| name.to_owned());
    let mut keys =
        FileKeys::new(source.clone(), settings.all_versions, after).within(request.prefix, request.delimiter);
    for scanned in 1.. {
        let end = match keys.next().await? {
            None => break,
            Some(Entry::CommonPrefix(prefix)) if start.is_some_and(|(name, _)| *prefix <= *name) => continue,
            Some(Entry::CommonPrefix(prefix)) => {
                // Show the prefix until the copy has passed it, even if clients have deleted all versions below it.
                let is_settled = importer.migration.progress.settled.covers(&format!("{prefix}{}", char::MAX));
                added.extend((!is_settled).then(|| VersionEntry::CommonPrefix(prefix.clone())));
                VersionStart::CommonPrefix(prefix)
            }
            Some(Entry::Key(key)) => {
                let end = VersionStart::Key(key.name.clone());
                added.extend(uncopied(importer, view, &key.into_listed()).await?);
                end
            }
        };
        // Stop at the end of the local page, because the local state of later keys is unknown.
        if next.as_ref().is_some_and(|next| of_marker(next) <= of_marker(&end)) {
            break;
        }
        if added.len() > request.limit || scanned >= SCANNED_MAX {
            next = Some(end);
            break;
        }
    }
    entries.extend(added);
    entries.retain(|entry| next.as_ref().is_none_or(|next| of_entry(entry) <= of_marker(next)));
    entries.sort_by(|left, right| of_entry(left).cmp(&of_entry(right)));
    entries.dedup_by(|left, right| of_entry(left) == of_entry(right));
    if entries.len() > request.limit {
        entries.truncate(request.limit);
        next = entries.last().map(VersionEntry::start_after);
    }
    Ok(VersionPage { entries, next })
}

/// The source's versions of a key that are still to be imported, as older versions than those in `view`.
async fn uncopied(importer: &Importer, view: &View, versions: &[Listed]) -> Result<Vec<VersionEntry>, ImportError> {
    let migration = &importer.migration;
    let key = versions.first().and_then(|version| ObjectKey::new(version.key.as_str()).ok());
    let Some(key) = key.filter(|key| !migration.progress.settled.covers(key.as_str())) else { return Ok(Vec::new()) };
    let mut local = read_key(view, importer.bucket, &key)?;
    reveal_etags(&importer.objects, &mut local).await?;
    let mut entries = Vec::new();
    for (rank, version) in compare(migration, versions, &local).beneath {
        let attributes = Attributes::new(version.size, etag(&version.etag));
        let object = VersionKind::Object { attributes, content: Content::Ranges(Vec::new()) };
        let row = ObjectRow {
            version: ranked_version(migration.id, rank.try_into().unwrap_or(RANKS_MAX)),
            null: is_null(version) || migration.settings.unversioned == Some(true),
            modified: version.modified.into(),
            kind: if version.is_delete_marker { VersionKind::DeleteMarker } else { object },
            older_null: None,
            writer: None,
            since: None,
            origin: None,
            foreign_id: version.version.as_deref().and_then(|id| ForeignId::new(id).ok()),
        };
        let latest = local.versions.is_empty() && entries.is_empty();
        entries.push(VersionEntry::Version { key: key.clone(), row, latest });
    }
    Ok(entries)
}
