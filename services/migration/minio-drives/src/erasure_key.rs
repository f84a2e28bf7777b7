//! Reads a key's `xl.meta` from every drive, and merges the versions of all sets and pools.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;

use crate::drive::{Lookup, Set};
use crate::error::{Result, unreadable};
use crate::quorum::{self, Copies};
use crate::shards::{Shard, Shards};
use crate::version::Location;
use crate::xl_meta::{self, Content, Geometry, Record};
use crate::{Fingerprint, Key, Secrets, Version};

pub(crate) const META_FILE: &str = "xl.meta";
pub(crate) const LEGACY_META_FILE: &str = "xl.json";

/// Replaces the final slash of a key in the name of its directory.
pub(crate) const FOLDER_SUFFIX: &str = "__XLDIR__";

/// Bounds the total size of a key's `xl.meta` files in one set. They include the data of small versions.
const META_BYTES_MAX: usize = 512 << 20;

const LEGACY: &str = "it has MinIO's format from before July 2020 (xl.json); copy it from a running MinIO";

#[derive(Debug, Default)]
pub(crate) struct ErasureKey<'a> {
    pub bucket: &'a str,
    pub key: &'a str,
    /// The key's directory in the bucket.
    pub path: String,
    pub sets: Vec<(&'a Set, Vec<Lookup<Vec<Record>>>)>,
    pub fingerprint: Fingerprint,
}

pub(crate) fn key_path(key: &str) -> String {
    key.strip_suffix('/').map_or_else(|| key.to_owned(), |folder| format!("{folder}{FOLDER_SUFFIX}"))
}

impl<'a> ErasureKey<'a> {
    pub fn read(sets: &'a [Set], bucket: &'a str, key: &'a str) -> Result<Self> {
        let mut this = Self { bucket, key, path: key_path(key), ..Self::default() };
        for set in sets {
            let lookups = set.look_up(|drive| {
                drive.look_up(bucket, &this.path, |directory| {
                    let Some(file) = directory.read(META_FILE, META_BYTES_MAX / set.drives.len())? else {
                        let legacy = || vec![Record { content: Content::Legacy, ..Record::default() }];
                        return Ok(directory.has_file(LEGACY_META_FILE)?.then(legacy));
                    };
                    this.fingerprint.add(&file);
                    let damaged = || io::Error::other(format!("{META_FILE} is damaged or of an unknown version"));
                    xl_meta::parse(&Bytes::from(file)).map(Some).ok_or_else(damaged)
                })
            })?;
            this.sets.push((set, lookups));
        }
        Ok(this)
    }

    pub fn resolve(&self, secrets: &Secrets) -> Result<Key> {
        let mut key = Key { fingerprint: self.fingerprint, ..Key::default() };
        let mut found = Vec::new();
        for (set, lookups) in &self.sets {
            let undecided = || {
                let problems = set.problems(lookups);
                unreadable(format_args!(
                    "too few copies of its {META_FILE} agree{problems}. Mount or restore the drives"
                ))
            };
            let decision = quorum::decide(lookups).ok_or_else(undecided)?;
            for leftover in &decision.leftovers {
                if self.has_lost_records(set, lookups, leftover)? {
                    return Err(undecided());
                }
            }
            key.has_leftovers |= !decision.leftovers.is_empty()
                || decision.versions.is_empty() && lookups.iter().any(|it| matches!(it, Lookup::Damaged(_)));
            found.extend(decision.versions.into_iter().map(|copies| (copies.record(), *set, copies)));
        }
        found.sort_by_key(|(it, ..)| (Reverse(it.modified_ns), it.content == Content::DeleteMarker, Reverse(it.id)));
        let mut ids = BTreeSet::new();
        for (record, set, copies) in found.into_iter().filter(|(record, ..)| ids.insert(record.id)) {
            // Skip a version that a client has deleted, and that MinIO keeps only until the deletion has been replicated.
            if record.metadata.internal("purgestatus").is_some_and(|it| it.contains("PENDING") || it.contains("FAILED"))
            {
                key.has_leftovers = true;
            } else {
                key.versions.push(self.version(record, set, &copies, secrets));
            }
        }
        Ok(key)
    }

    /// Whether a version that lacks a quorum of `xl.meta` records would have one if the drives that have its data directory, but
    /// no `xl.meta`, were counted too. If so, it is no leftover of a failed write: its records were lost.
    fn has_lost_records(&self, set: &Set, lookups: &[Lookup<Vec<Record>>], copies: &Copies<'_>) -> Result<bool> {
        let Content::Object { directory, .. } = &copies.record().content else { return Ok(false) };
        let mut lost = 0;
        for (drive, _) in set.drives.iter().zip(lookups).filter(|(_, lookup)| matches!(lookup, Lookup::Absent)) {
            lost += usize::from(
                drive.look_up(self.bucket, &self.path, |it| it.child(&directory.text()))?.found().is_some(),
            );
        }
        Ok(lost > 0 && copies.0.len() + lost >= copies.required(lookups.len()))
    }

    fn version(&self, record: &Record, set: &Set, copies: &Copies<'_>, secrets: &Secrets) -> Version {
        let version = match &record.content {
            Content::DeleteMarker => Version { is_delete_marker: true, ..Version::default() },
            Content::Legacy => Version { unreadable: Some(LEGACY.into()), ..Version::default() },
            Content::Object { directory, geometry, parts } => {
                let shards = shards(set, copies, geometry);
                let path = format!("{}/{}", self.path, directory.text());
                let shards = Shards { bucket: self.bucket.to_owned(), path, geometry: *geometry, shards };
                let location = Some(Location::Shards(shards.into()));
                Version { location, ..Version::describe(self.bucket, self.key, &record.metadata, parts, secrets) }
            }
        };
        Version { id: record.id.version_id(), modified_ms: record.modified_ns.max(0) as u64 / 1_000_000, ..version }
    }
}

/// The usable shards of a version. A shard's index follows from its drive's position in the set. The checksums do not cover the
/// index, so a file that was copied from another drive would yield wrong bytes. Such a file has an unexpected `EcIndex`, and is
/// skipped. The exception is an `EcIndex` equal to the drive's position, which MinIO writes when an object is copied onto itself.
fn shards(set: &Set, copies: &Copies<'_>, geometry: &Geometry) -> Vec<Shard> {
    let expected = |position: usize| usize::from(geometry.distribution[position]);
    let consistent = copies.0.iter().filter(|(position, copy)| copy.index == expected(*position)).count();
    let usable = copies.0.iter().filter(|(position, copy)| {
        copy.index == expected(*position) || consistent < geometry.data && copy.index == position + 1
    });
    let mut shards = Vec::from_iter(usable.filter_map(|(position, copy)| {
        Some(Shard {
            index: expected(*position).checked_sub(1)?,
            drive: set.drives[*position].clone(),
            inline: copy.inline.clone(),
            is_marked_inline: copy.metadata.internal("inline-data").is_some(),
        })
    }));
    shards.sort_by_key(|shard| shard.index);
    shards
}
