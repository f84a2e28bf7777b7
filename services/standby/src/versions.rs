//! Reads the versions and manifests of a bucket in the form in which the sites compare them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId};
use cairn_metadata::{View, query};
use cairn_state_machine::operation::{Piece, SentVersion};
use cairn_state_machine::row::prefix_end;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow, Versioning};
use cairn_state_machine::rows::change::{ChangeRow, end_of};
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::foreign_id::IdPrefix;
use cairn_state_machine::rows::history::{HistoryRow, bucket_prefix};
use cairn_state_machine::rows::manifest::{ManifestId, ManifestPageRow, ManifestPartsRow, ManifestRow, ManifestState};
use cairn_state_machine::rows::object::{ObjectRow, OlderVersionRow};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::standby::Tracking;
use cairn_state_machine::{Cursor, Row, Table};

use crate::Result;
use crate::error::{StandbyError, unavailable};
use crate::plan::{self, id_of};
use crate::protocol::{KeyPage, KeyVersions, Rest, Selection};

/// The most keys in a page. A request that names this many stays below its limit of 1 MiB, even with the longest keys.
pub(crate) const PAGE_KEYS: usize = 960;

/// A page ends with the key that takes it beyond this size.
const PAGE_BYTES: usize = 2 << 20;

/// The limit on the versions of one key in a response. This is enough for about 50,000.
pub(crate) const KEY_BYTES_MAX: usize = 14 << 20;

pub(crate) fn expired() -> StandbyError {
    unavailable("the state that the standby was copying has expired, so it continues with a newer one")
}

/// The index of the bucket's last change that is not in its change feed: a rewrap of a data key or, with Object Lock, a clock
/// correction, which can extend retention periods.
pub(crate) fn rewritten(clock: &ClockRow, bucket: &BucketRow, tracking: &Tracking) -> LogIndex {
    if bucket.lock.is_some()
        && let Some(correction) = clock.corrections.last()
    {
        return correction.index.max(tracking.rewrapped);
    }
    tracking.rewrapped
}

/// Where a list of versions has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Oldest,
    /// At the last version that the caller needs.
    Last,
    /// At this version, which has taken the list beyond its size limit.
    Limit(VersionId),
}

pub(crate) struct Reader {
    view: View,
    bucket: BucketId,
    id_prefix: Option<IdPrefix>,
    has_older: bool,
    /// The size limit for one key's versions. It applies only when they are sent, so that a site can always remove or restore its
    /// own versions.
    key_bytes_max: usize,
    clock: ClockRow,
    classes: BTreeMap<ProfileId, String>,
}

impl Reader {
    /// Reads the bucket at an index, or else as it is now.
    pub(crate) fn new(view: &View, bucket: BucketId, index: Option<LogIndex>) -> Result<Self> {
        let (row, ledger) =
            BucketRow::get(view, &bucket)?.zip(BucketLedgerRow::get(view, &bucket)?).ok_or_else(expired)?;
        let history = HistoryRow::get(view, &bucket)?.ok_or_else(expired)?;
        let oldest = history.tracking.ok_or_else(expired)?.purged.max(history.horizon);
        if index.is_some_and(|index| index < oldest || index > view.index()) {
            return Err(expired());
        }
        let profiles = ProfileRow::all(view)?.into_iter().filter(|(id, _)| *id != ProfileId::STANDARD);
        Ok(Self {
            view: index.map_or_else(|| view.clone(), |index| view.at(bucket, index, true)),
            bucket,
            id_prefix: row.id_prefix,
            has_older: row.versioning != Versioning::Off || ledger.versions != ledger.objects,
            key_bytes_max: usize::MAX,
            clock: ClockRow::read(view)?,
            classes: profiles.map(|(id, row)| (id, row.class)).collect(),
        })
    }

    /// Returns a key's versions and their positions, newest first. The list begins below `after`, and includes the first version
    /// that satisfies `is_last`.
    fn versions(
        &self,
        key: &ObjectKey,
        after: Option<VersionId>,
        is_last: impl Fn(VersionId, &SentVersion) -> bool,
    ) -> Result<(Vec<(VersionId, SentVersion)>, Ending)> {
        let (mut versions, mut bytes, mut ending) = (Vec::new(), 0, Ending::Oldest);
        let mut visit = |row: &ObjectRow| {
            let version = self.convert(row);
            bytes += version.weight();
            if is_last(row.version, &version) {
                ending = Ending::Last;
            } else if bytes > self.key_bytes_max {
                ending = Ending::Limit(row.version);
            }
            versions.push((row.version, version));
            if ending == Ending::Oldest { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        let prefix = OlderVersionRow::prefix(self.bucket, key);
        let from = match after {
            Some(after) => Some(OlderVersionRow::successor(Some(&(self.bucket, key.clone(), after)))),
            None => match query::newest(&self.view, self.bucket, key)? {
                Some(newest) if visit(&newest).is_continue() && self.has_older => Some(prefix.clone()),
                _ => None,
            },
        };
        if let Some(from) = from {
            OlderVersionRow::scan_between(&self.view, &from, prefix_end(&prefix).as_deref(), |_, row| visit(&row.0))?;
        }
        Ok((versions, ending))
    }

    /// The local versions that `wanted` takes the place of, newest first.
    ///
    /// If the source has sent only the newest versions, the local versions below the oldest of those are left alone, unless a wanted
    /// version has the same id. Such a version must be replaced, because an id names one version (invariant 33). A new null version
    /// is the usual case.
    pub(crate) fn versions_to_compare(
        &self,
        key: &ObjectKey,
        wanted: &[SentVersion],
        is_partial: bool,
    ) -> Result<Vec<(VersionId, SentVersion)>> {
        let oldest = if is_partial { wanted.last() } else { None };
        let (mut local, ending) =
            self.versions(key, None, |_, version| oldest.is_some_and(|oldest| oldest.id == version.id))?;
        if ending == Ending::Oldest {
            return Ok(local);
        }
        let mut older = Vec::new();
        for id in plan::missing_ids(&local, wanted) {
            older.extend(self.find(key, id)?);
        }
        older.sort_by_key(|(position, _)| Reverse(*position));
        local.extend(older);
        Ok(local)
    }

    /// Finds the version that has exactly this id. `None` selects the null version.
    fn find(&self, key: &ObjectKey, id: Option<&str>) -> Result<Option<(VersionId, SentVersion)>> {
        let choice = query::resolve_version(&self.view, (self.bucket, self.id_prefix), key, id.or(Some("null")))?;
        let Some(choice) = choice else { return Ok(None) };
        let row = query::version(&self.view, self.bucket, key, choice)?;
        Ok(row.map(|row| (row.version, self.convert(&row))).filter(|(_, version)| id_of(version) == id))
    }

    fn versions_to_send(
        &self,
        key: &ObjectKey,
        after: Option<VersionId>,
        floor: Option<VersionId>,
    ) -> Result<KeyVersions> {
        let (versions, ending) = self.versions(key, after, |position, _| Some(position) < floor)?;
        Ok(KeyVersions {
            versions: versions.into_iter().map(|(_, version)| version).collect(),
            is_partial: ending != Ending::Oldest,
            rest: if let Ending::Limit(after) = ending { Some(Rest { after, floor }) } else { None },
        })
    }

    /// Replaces the profile id with a storage class, and applies clock corrections to the lock, because the other site knows
    /// neither this site's profile ids nor its corrections.
    fn convert(&self, row: &ObjectRow) -> SentVersion {
        let mut version = SentVersion::of(row);
        if let Some((attributes, _)) = version.object.as_deref_mut() {
            attributes.lock = attributes
                .lock
                .map(|lock| lock.corrected(row.modified, self.clock.corrected(row.modified, row.version.index)));
            attributes.headers.class =
                attributes.headers.class.take().or_else(|| self.classes.get(&attributes.profile).cloned());
            attributes.profile = ProfileId::STANDARD;
        }
        version
    }

    /// A page of the keys after `after`. When the reader is at an earlier index, the page may include keys that had no versions
    /// then.
    pub(crate) fn keys_after(&self, after: Option<&ObjectKey>) -> Result<Vec<ObjectKey>> {
        let mut cursor = Cursor::new(&self.view, Table::Object, &bucket_prefix(Table::Object, self.bucket));
        if let Some(after) = after {
            cursor.seek(Some(&ObjectRow::successor(Some(&(self.bucket, after.clone())))));
        }
        let mut keys = Vec::new();
        while keys.len() < PAGE_KEYS
            && let Some((key, _)) = cursor.advance()?
        {
            keys.push(ObjectRow::parse_key(&key)?.1);
        }
        Ok(keys)
    }
}

/// A page of the changes after a position and up to an index. `None` if some are no longer kept.
pub(crate) fn changes(
    view: &View,
    bucket: BucketId,
    after: VersionId,
    until: LogIndex,
) -> Result<Option<Vec<(VersionId, ChangeRow)>>> {
    if HistoryRow::get(view, &bucket)?.is_none_or(|history| after < history.feed_start()) {
        return Ok(None);
    }
    let mut page = Vec::new();
    let [from, to] = [after, end_of(until).max(after)].map(|position| ChangeRow::key_after(bucket, position));
    ChangeRow::scan_between(view, &from, Some(&to), |(_, position), change| {
        page.push((position, change));
        if page.len() < PAGE_KEYS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(Some(page))
}

/// Reads a page of the selected keys as of `index`. `None` if the selection needs changes that the change feed no longer has.
pub(crate) fn page(
    view: &View,
    bucket: BucketId,
    index: LogIndex,
    selection: Selection,
    key_bytes_max: usize,
) -> Result<Option<KeyPage>> {
    let reader = Reader { key_bytes_max, ..Reader::new(view, bucket, Some(index))? };
    // Pair each key with the position below which its versions are unchanged, or with `None` to read all its versions.
    let whole = |keys: Vec<ObjectKey>| keys.into_iter().map(|key| (key, None)).collect();
    let mut positions = Vec::new();
    let keys: Vec<(ObjectKey, Option<VersionId>)> = match &selection {
        Selection::Named(keys) => whole(keys.clone()),
        Selection::All(after) => whole(reader.keys_after(after.as_ref())?),
        Selection::Changed(after, base) => {
            let Some(changes) = changes(view, bucket, *after, index)? else { return Ok(None) };
            positions.extend(changes.iter().map(|(position, _)| *position));
            // A new null version removes the old null version, which can be at any position, so read the whole key.
            changes
                .into_iter()
                .map(|(_, change)| {
                    let floor =
                        if change.subject.null { None } else { Some(change.subject.version.min(end_of(*base))) };
                    (change.key, floor)
                })
                .collect()
        }
    };
    let mut floors = BTreeMap::<&ObjectKey, Option<VersionId>>::new();
    for (key, floor) in &keys {
        floors.entry(key).and_modify(|lowest| *lowest = (*lowest).min(*floor)).or_insert(*floor);
    }
    let (mut page, mut bytes) = (KeyPage::default(), 0);
    for (number, (key, _)) in keys.iter().enumerate() {
        if let Some(floor) = floors.remove(key) {
            let sent = reader.versions_to_send(key, None, floor)?;
            bytes += key.as_str().len() + sent.versions.iter().map(SentVersion::weight).sum::<usize>();
            page.keys.insert(key.clone(), sent);
        }
        if bytes > PAGE_BYTES || number + 1 == PAGE_KEYS {
            page.next = match selection {
                Selection::Named(keys) => {
                    (number + 1 < keys.len()).then(|| Selection::Named(keys[number + 1..].to_vec()))
                }
                Selection::All(_) => Some(Selection::All(Some(key.clone()))),
                Selection::Changed(_, base) => Some(Selection::Changed(positions[number], base)),
            };
            break;
        }
    }
    Ok(Some(page))
}

pub(crate) fn rest(view: &View, bucket: BucketId, index: LogIndex, key: &ObjectKey, rest: Rest) -> Result<KeyVersions> {
    let reader = Reader { key_bytes_max: PAGE_BYTES, ..Reader::new(view, bucket, Some(index))? };
    reader.versions_to_send(key, Some(rest.after), rest.floor)
}

pub(crate) fn pieces(view: &View, id: ManifestId) -> Result<Vec<Piece>> {
    let head = ManifestRow::get(view, &id)?.filter(|head| head.state != ManifestState::Retiring).ok_or_else(expired)?;
    let mut pieces = Vec::new();
    for page in 0..head.pages {
        match head.parts {
            None => pieces.extend(ManifestPageRow::require(view, &(id, page))?.ranges.into_iter().map(Piece::Range)),
            Some(_) => pieces
                .extend(ManifestPartsRow::require(view, &(id, page))?.parts.into_iter().map(Box::new).map(Piece::Part)),
        }
    }
    Ok(pieces)
}
