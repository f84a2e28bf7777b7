//! Records which features have acted on each object, for the coverage report. The only check is that no object has a pair of
//! features that Cairn refuses to combine.
//!
//! An object is identified by its label, a metadata value that renames, forks, rewinds, migrations, replicas and plain copies
//! preserve. A feature counts when a response or a row shows its effect, not when it is switched on. An object of the table
//! catalog is identified by its key.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_metadata::query::{self, LocatedPlace, StoredAs, StoredVersion, VERSION_TABLES};
use cairn_repair::scan::drive_states;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::config::{BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::lifecycle::TABLES_PREFIX;
use cairn_state_machine::{Row, RowError};

use super::generator::Kind::{self, *};
use super::reference::State;
use super::request::{EXPIRES_IF_NONCURRENT, KEYS, Key, Outcome, Request, Source};
use super::settings::{COLD, NARROW};
use crate::cluster::key_service::{DEFAULT_KEY, REWRAP_KEY};
use crate::cluster::machine::RunningNode;
use crate::cluster::{World, upgrade};
use crate::coverage;

#[rustfmt::skip]
pub const FEATURES: [Kind; 31] = [
    Versioning, Lock, Encryption, KeyService, Rewrap, Compression, Multipart, Copy, Rename, Commit, History, Snapshot, Fork, Rewind,
    Quota, Expiration, Tiers, RemoteClass, Profile, Notifications, Replication, Migration, Backup, Recovery, Upgrade, StorageOnly,
    DeepMetadata, Tables, Undelete, Purge, Kind::Standby,
];

/// The pairs of features that Cairn refuses to combine in this simulation, with the reason.
pub const REFUSED: [(Kind, Kind, &str); 2] = [
    (Lock, RemoteClass, "locked data can be remote only if the backup is locked, and a directory cannot be locked"),
    (RemoteClass, Kind::Standby, "a paired site cannot have a remote storage class"),
];

/// The bit that is set in the label (the numeric id) of every object of the table catalog.
const TABLE_LABELS: u32 = 1 << 31;

/// The LSM tree counts as deep if it has at least this many levels, and a merge has put several runs in one level.
const DEEP_LEVELS: usize = 3;

fn table_label(key: &str) -> u32 {
    TABLE_LABELS | u32::from_le_bytes(*blake3::hash(key.as_bytes()).as_bytes().first_chunk().unwrap())
}

#[derive(Debug, Default)]
pub struct ObjectFeatures(BTreeMap<u32, BTreeSet<Kind>>);

impl ObjectFeatures {
    pub fn add(&mut self, kind: Kind, labels: impl IntoIterator<Item = u32>) {
        for label in labels {
            let kinds = self.0.entry(label).or_default();
            if kinds.insert(kind) {
                kinds.iter().for_each(|other| coverage::features_meet(kind, *other));
            }
        }
    }

    pub fn add_to_tables(&mut self, kind: Kind) {
        self.add(kind, Vec::from_iter(self.0.range(TABLE_LABELS..).map(|(label, _)| *label)));
    }

    /// Records the features that a request has used on its objects. `state` is the state before the request.
    pub fn observe_request(&mut self, request: &Request, outcome: &Outcome, state: &State) {
        let label = |state: &State, key: Key| state.current(key).map(|object| object.attributes.label);
        let version = |target| state.object(target).ok().map(|(_, object)| object.attributes.label);
        let is_served = matches!(outcome, Outcome::Replied(reply) if reply.error.is_none());
        let (kind, labels) = match request {
            Request::At(snapshot, inner) => {
                let Ok(past) = state.at(*snapshot) else { return };
                self.observe_request(inner, outcome, &past);
                (Some(Snapshot), past.labels().map(Some).collect())
            }
            Request::Rewind(snapshot) => {
                let Ok(past) = state.at(*snapshot) else { return };
                let both = KEYS.into_iter().map(|key| [label(state, key), label(&past, key)]);
                (Some(Rewind), both.filter(|[now, then]| now != then).flatten().collect())
            }
            Request::Write { source: Source::Copy(from, _), attributes, .. } => {
                (Some(Copy), vec![version(from), Some(attributes.label)])
            }
            Request::Rename { from, .. } => (Some(Rename), vec![label(state, from)]),
            Request::Commit { delete, token, .. } => (Some(Commit), vec![label(state, delete), Some(*token)]),
            Request::Get(target, _) | Request::Amend(target, _) | Request::Delete { target, .. } => {
                (None, vec![version(target)])
            }
            _ => return,
        };
        for label in labels.into_iter().flatten() {
            kind.into_iter().filter(|_| is_served).for_each(|kind| self.add(kind, [label]));
            self.0.get(&label).into_iter().flatten().for_each(coverage::feature_meets_faults);
        }
    }

    pub(in crate::cluster) fn observe_rows(&mut self, world: &World, running: &RunningNode) -> Result<(), RowError> {
        let view = running.log.read_stale();
        let mut versions = Vec::new();
        query::walk_tables(&view, &VERSION_TABLES, None, &[], |table, key, value| {
            versions.push(StoredVersion::decode(table, key, value)?);
            Ok(ControlFlow::Continue(()))
        })?;
        let profiles = query::profiles(&view)?;
        let is_class = |profile, class: &str| profiles.iter().any(|(id, row)| *id == profile && row.class == class);
        let mut storage_drives = drive_states(&view)?;
        storage_drives.retain(|_, row| world.machines.iter().any(|it| it.storage_node.get() == Some(row.node)));
        let tree = running.metadata.status().rows;
        for StoredVersion { bucket, key, row, stored_as } in versions {
            let Some((attributes, content)) = row.object() else { continue };
            let is_table = key.as_str().starts_with(TABLES_PREFIX);
            let label = match attributes.metadata.iter().find(|(name, _)| name == "label") {
                Some((_, label)) => label.parse().unwrap(),
                None if is_table => table_label(key.as_str()),
                None => continue,
            };
            let has_config = |kind| BucketConfigRow::get(&view, &(bucket, kind)).map(|row| row.is_some());
            let master = attributes.encryption.as_ref().and_then(|it| it.master.as_deref());
            let tag = attributes.tags.iter().flatten().find_map(|(_, tag)| tag.parse::<u32>().ok());
            let mut found = vec![
                (Tables, is_table),
                // The catalog writes its entries only in atomic commits.
                (Commit, key.as_str().contains("/@tables/")),
                (Versioning, stored_as == StoredAs::Older),
                (History, matches!(stored_as, StoredAs::Removed(_) | StoredAs::Superseded(_))),
                (Lock, row.has_lock()),
                (Encryption, master.is_some()),
                (KeyService, master == Some(DEFAULT_KEY)),
                (Rewrap, master == Some(REWRAP_KEY)),
                (Multipart, attributes.etag.parts.is_some()),
                (Tiers, is_class(attributes.profile, COLD)),
                (Replication, attributes.metadata.iter().any(|(name, _)| name == "cairn-source")),
                (Quota, BucketRow::get(&view, &bucket)?.is_some_and(|row| row.quota.is_some())),
                (Expiration, tag >= Some(EXPIRES_IF_NONCURRENT) && has_config(ConfigKind::Lifecycle)?),
                (Notifications, has_config(ConfigKind::Notification)?),
                (Upgrade, !upgrade::is_final(&view)?),
                (DeepMetadata, tree.levels >= DEEP_LEVELS && tree.runs > 2 * tree.levels),
            ];
            for range in query::locate(&view, content, 0..attributes.size, 1)? {
                assert!(!row.has_lock() || range.place != LocatedPlace::Remote, "a locked version is remote: {row:?}");
                found.extend([
                    (Compression, range.frames.is_some()),
                    (Backup, range.copy.is_some()),
                    (RemoteClass, range.place == LocatedPlace::Remote),
                    (Profile, is_class(range.profile, NARROW) != is_class(attributes.profile, NARROW)),
                ]);
                if let LocatedPlace::Stripe { row, .. } = range.place {
                    found.push((StorageOnly, row.positions.iter().any(|it| storage_drives.contains_key(&it.drive))));
                }
            }
            found.into_iter().filter(|(_, holds)| *holds).for_each(|(kind, _)| self.add(kind, [label]));
        }
        Ok(())
    }
}
