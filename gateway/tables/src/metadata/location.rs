//! Keeps the new files of a table in its directory, and moves that directory to the bucket name of a fork or alias (`docs/design/history.md#the-iceberg-catalog`).

use super::json::Value;
use super::{Body, Metadata};
use crate::error::{Error, Result};

/// In a table that is loaded through a fork or an alias, this property names the original bucket, to which the table's file paths
/// still point. Such a table is read-only, so the property is never stored.
const SOURCE_BUCKET: &str = "cairn.source-bucket";
const GC_ENABLED: &str = "gc.enabled";
const PATH_PROPERTIES: [&str; 4] =
    ["write.data.path", "write.metadata.path", "write.object-storage.path", "write.folder-storage.path"];

/// Splits an `s3://` URL into the bucket name and the key.
fn split(url: &str) -> Option<(&str, &str)> {
    url.strip_prefix("s3://")?.split_once('/').filter(|(bucket, _)| is_bucket_name(bucket))
}

/// Accepts up to 255 bytes, because the name of an alias can be longer than that of a bucket.
fn is_bucket_name(name: &str) -> bool {
    (3..=255).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

/// Whether `path` stays inside `directory`, even for clients that resolve dot segments, decode escapes, or cut a URL at `?` or
/// `#`.
fn is_inside(path: &str, directory: &str) -> bool {
    let Some(rest) = path.strip_prefix(directory) else { return false };
    let decoded = rest.to_ascii_lowercase().replace("%2e", ".").replace("%2f", "/");
    (rest.is_empty() || rest.starts_with('/'))
        && rest.len() <= 1024
        && !rest.contains(|character: char| character.is_control() || "\\?#".contains(character))
        && !decoded.split('/').any(|segment| matches!(segment, "." | ".."))
}

pub fn check_file(url: &str, location: &str) -> Result<()> {
    ensure!(url != location && is_inside(url, location), "The file {url} is outside the table's location {location}");
    Ok(())
}

/// The URL in an entry of the metadata log. `None` if a forged entry names a data file or a file of another table.
pub fn logged_file(entry: &str, location: &str) -> Option<String> {
    let entry = Value::parse(entry).ok()?;
    let url = entry.string("metadata-file").ok()?;
    (url.ends_with(".metadata.json") && is_inside(split(url)?.1, split(location)?.1)).then(|| url.to_owned())
}

impl Metadata {
    /// For a table that is loaded through a fork or an alias: replaces the original bucket's name in the location, so that query
    /// engines do not modify that bucket. Refusing their commits would not be enough, because they write and delete files before
    /// they commit.
    pub fn relocate(&mut self, location: &str) -> Result<()> {
        if self.location == location {
            return Ok(());
        }
        let urls = split(&self.location).zip(split(location)).filter(|(old, new)| old.1 == new.1);
        let Some(((source, _), _)) = urls else {
            return Err(Error::Invalid(format!("The location must be {location}, but is {}", self.location)));
        };
        if let Body::Table(_) = self.body {
            self.properties.insert(SOURCE_BUCKET.to_owned(), source.to_owned());
            self.properties.insert(GC_ENABLED.to_owned(), "false".to_owned());
        }
        for name in PATH_PROPERTIES {
            if let Some(path) = self.properties.remove(name).filter(|path| is_inside(path, &self.location)) {
                self.properties.insert(name.to_owned(), path.replacen(&self.location, location, 1));
            }
        }
        location.clone_into(&mut self.location);
        Ok(())
    }

    pub fn source_bucket(&self) -> Option<&str> {
        self.property(SOURCE_BUCKET).filter(|name| is_bucket_name(name))
    }

    /// Sets or removes a property at a client's request. Refuses reserved names, and paths outside the location.
    pub(super) fn change_property(&mut self, name: &str, value: Option<&str>, is_new: bool) -> Result<()> {
        if self.property(name) == value {
            return Ok(());
        }
        ensure!(is_new || name != SOURCE_BUCKET, "The property {name} is reserved");
        let is_outside = PATH_PROPERTIES.contains(&name) && value.is_some_and(|path| !is_inside(path, &self.location));
        ensure!(!is_outside, "The property {name} is outside the location {}", self.location);
        match value {
            Some(value) => self.properties.insert(name.to_owned(), value.to_owned()),
            None => self.properties.remove(name),
        };
        Ok(())
    }

    /// Removes the relocation properties that an engine may have copied into a new table, which has no files in another bucket.
    pub(super) fn forget_source(&mut self) {
        if self.properties.remove(SOURCE_BUCKET).is_some() {
            self.properties.remove(GC_ENABLED);
        }
    }
}
