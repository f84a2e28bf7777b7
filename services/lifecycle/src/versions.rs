//! Pages through the versions of a bucket, newest first within each key.

use cairn_core::{LogIndex, ObjectKey, VersionId, WallTime};
use cairn_metadata::query::{self, VersionEntry, VersionRequest, VersionStart};
use cairn_state_machine::rows::clock::StoredDate;
use cairn_state_machine::rows::lifecycle::{
    FilterInput, LifecycleRule, LifecycleVersion, TABLES_PREFIX, TransitionTime, current_expiration, next_transition,
    noncurrent_expiration,
};
use cairn_state_machine::rows::migration::Volume;
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::{RowError, RowSource};
use minicbor::{Decode, Encode};

use crate::policy::{Policy, RuleFilter};

/// Number of entries examined, and deleted, at a time. Other requests wait while a log entry is applied.
pub const PAGE: usize = 250;

pub(crate) struct Version {
    pub key: ObjectKey,
    pub row: ObjectRow,
    /// When it was created, or when it became noncurrent.
    since: WallTime,
    /// The number of newer noncurrent versions. `None` if it is current.
    pub newer: Option<u32>,
}

impl Version {
    pub fn info(&self) -> LifecycleVersion<'_> {
        LifecycleVersion {
            object: self.row.object().map(|(attributes, _)| FilterInput::from(attributes)),
            since: self.since,
        }
    }

    pub fn is_expired(&self, policy: &Policy) -> bool {
        self.expiry(policy).is_some_and(|time| time <= policy.now)
    }

    pub fn expiry(&self, policy: &Policy) -> Option<WallTime> {
        let key = self.key.as_str();
        match self.newer {
            None if policy.has_catalog && key.starts_with(TABLES_PREFIX) && self.row.object().is_some() => None,
            None => current_expiration(&policy.rules, policy.day, key, self.info()).map(|(time, _)| time),
            Some(newer) => noncurrent_expiration(&policy.rules, policy.day, key, self.info(), newer),
        }
    }

    /// The time at which the next future transition becomes due.
    pub fn next_transition(&self, policy: &Policy) -> Option<WallTime> {
        next_transition(&policy.rules, (policy.day, policy.now), self.key.as_str(), self.info(), self.newer)
    }
}

#[derive(Default)]
pub(crate) struct Page {
    pub versions: Vec<Version>,
    pub examined: Volume,
    pub next: Option<VersionCursor>,
}

/// The version that was visited last. The next older version of the same key became noncurrent when this one was created.
#[derive(Debug, Clone, Encode, Decode)]
struct PreviousVersion {
    #[n(0)]
    key: ObjectKey,
    #[n(1)]
    modified: StoredDate,
    #[n(2)]
    index: LogIndex,
    /// Number of noncurrent versions of the key visited so far.
    #[n(3)]
    older: u32,
}

#[derive(Debug, Clone, Default, Encode, Decode)]
pub(crate) struct VersionCursor {
    #[n(0)]
    after: Option<(String, VersionId)>,
    #[n(1)]
    previous: Option<PreviousVersion>,
    /// The last current version that was visited.
    #[n(2)]
    current: Option<VersionId>,
}

impl VersionCursor {
    pub fn page(mut self, rows: &impl RowSource, policy: &Policy, applies: RuleFilter) -> Result<Page, RowError> {
        let Some(prefix) = policy.prefix(applies) else { return Ok(Page::default()) };
        let start_after = self.after.take().map(|(key, version)| VersionStart::Version { key, version });
        let request = VersionRequest { bucket: policy.bucket, prefix, delimiter: None, start_after, limit: PAGE };
        let listed = query::list_versions(rows, &request)?;
        if let Some(VersionEntry::Version { key, row, latest: false }) = listed.entries.first() {
            self.recount(rows, policy, key, row.version)?;
        }
        let mut page = Page::default();
        for entry in listed.entries {
            let VersionEntry::Version { key, row, latest } = entry else { continue };
            page.examined.versions += 1;
            page.examined.bytes = page.examined.bytes.saturating_add(row.usage().bytes);
            let successor = self.previous.take().filter(|previous| !latest && previous.key == key);
            let newer = successor.as_ref().map(|successor| successor.older);
            let older = newer.map_or(0, |newer| newer + 1);
            self.previous =
                Some(PreviousVersion { key: key.clone(), modified: row.modified, index: row.version.index, older });
            let since = match successor {
                Some(successor) => policy.clock.period_start(successor.modified, successor.index),
                None if latest => {
                    self.current = Some(row.version);
                    row.period_start(&policy.clock)
                }
                // The next newer version has been deleted since it was visited. Leave this version to the next walk.
                None => continue,
            };
            page.versions.push(Version { key, row, since, newer });
        }
        page.next = listed.next.map(|next| match next {
            VersionStart::Version { key, version } => Self { after: Some((key, version)), ..self },
            _ => unreachable!("a listing without a delimiter ends at a version"),
        });
        Ok(page)
    }

    /// Recounts a key's newer versions when a page begins in the middle of that key, at `next`. Clients may have deleted some of
    /// them since the last page.
    fn recount(
        &mut self,
        rows: &impl RowSource,
        policy: &Policy,
        key: &ObjectKey,
        next: VersionId,
    ) -> Result<(), RowError> {
        // Clients can only have lowered the count that the cursor remembers. A rule that keeps more versions than that count plus
        // a page therefore affects nothing on this page, and can be ignored.
        let reachable = self.previous.as_ref().map_or(0, |previous| previous.older).saturating_add(PAGE as u32);
        let kept = policy.rules.iter().flat_map(kept_versions);
        let kept_max = kept.filter(|kept| *kept <= reachable).max().unwrap_or(0);
        let mut request = VersionRequest {
            bucket: policy.bucket,
            prefix: key.as_str(),
            delimiter: None,
            start_after: None,
            limit: PAGE,
        };
        let mut remaining = 0u32;
        'count: loop {
            let page = query::list_versions(rows, &request)?;
            for entry in page.entries {
                let VersionEntry::Version { key: listed, row, .. } = entry else { continue };
                if listed != *key || row.version <= next {
                    break 'count;
                }
                remaining += u32::from(Some(row.version) <= self.current);
            }
            // More newer versions remain than any relevant rule keeps. The exact count then does not matter, so keep the
            // remembered one.
            if remaining > kept_max {
                return Ok(());
            }
            let Some(start) = page.next else { break };
            request.start_after = Some(start);
        }
        // Correct the count. If none of the visited versions remains, forget `previous`, because `next` may have become current.
        self.previous = self
            .previous
            .take()
            .filter(|_| remaining > 0)
            .map(|previous| PreviousVersion { older: remaining - 1, ..previous });
        Ok(())
    }
}

/// For each action of a rule, the number of noncurrent versions that it leaves alone.
fn kept_versions(rule: &LifecycleRule) -> impl Iterator<Item = u32> {
    let transitions = rule.transitions.iter().flatten().filter_map(|transition| match transition.time {
        TransitionTime::Noncurrent { newer_versions, .. } => newer_versions,
        _ => None,
    });
    transitions.chain(rule.noncurrent.as_ref().and_then(|expiration| expiration.newer_versions))
}
