//! Walks all object versions, also those in history, and determines the health of each, in steps with a bounded number of lookups.
//!
//! A step can end anywhere, even inside a large object. A [`VersionWalk`] can be serialized as a continuation token and
//! resumed later on newer rows.

use core::fmt;
use core::ops::ControlFlow;
use core::str::FromStr;
use std::collections::HashMap;

use cairn_core::{BucketId, ExtentId, ObjectKey, StripeId};
use cairn_metadata::query::{self, LocatedPlace, StoredAs, StoredVersion, VERSION_TABLES};
use cairn_state_machine::row::{Row, Table, prefix_end};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::history::bucket_prefix;
use cairn_state_machine::rows::object::{Content, ExtentRange, ObjectRow};
use cairn_state_machine::rows::pack::PackPosition;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::upload::{PartRow, UploadId};
use cairn_state_machine::{RowError, RowSource};

use super::{Health, Unavailable};

/// Number of extents of a large object located at a time.
const LOCATE_BATCH_MAX: usize = 256;

/// Capacity of the stripe cache. Objects that share a stripe usually have nearby keys.
const STRIPES_MAX: usize = 16 * 1024;

#[derive(Debug)]
pub struct VisitedVersion<'a> {
    pub bucket: BucketId,
    pub key: &'a ObjectKey,
    /// Its row. A delete marker has no data and is always intact.
    pub version: &'a ObjectRow,
    pub bytes: u64,
    /// Never `Superseded`: such a row is an earlier state of a version that has another row, so the walk skips it.
    pub stored_as: StoredAs,
    pub health: Health,
}

/// Progress within a large object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartialObject {
    at: u64,
    pub health: Health,
}

#[derive(Debug, Clone)]
pub struct VersionWalk {
    pub bucket: Option<BucketId>,
    /// The lower bound of the next row's key.
    next: Vec<u8>,
    pub partial: Option<PartialObject>,
    /// A cache of stripe health, valid for one scan. A walk resumed from a token starts with it empty.
    stripes: HashMap<StripeId, Health>,
}

impl VersionWalk {
    pub fn new(bucket: Option<BucketId>) -> Self {
        Self { bucket, next: prefix(Table::Object, bucket), partial: None, stripes: HashMap::new() }
    }

    /// Continues until `lookups_max` rows were read or the visitor breaks. Returns `true` at the end.
    pub fn step(
        &mut self,
        rows: &impl RowSource,
        unavailable: &Unavailable,
        lookups_max: usize,
        visit: &mut dyn FnMut(VisitedVersion<'_>) -> ControlFlow<()>,
    ) -> Result<bool, RowError> {
        let mut left = lookups_max.max(1);
        loop {
            let (table, next_table) = query::version_table_of(&self.next);
            let end = prefix_end(&prefix(table, self.bucket));
            let from = core::mem::take(&mut self.next);
            let (mut failure, mut stopped) = (None, None);
            rows.scan(&from, end.as_deref(), &mut |key, value| {
                if key != &from[..] {
                    // If the previous step stopped inside an object, that object has been deleted, so drop its partial result.
                    self.partial = None;
                }
                if left == 0 {
                    stopped = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                let stored = StoredVersion::decode(table, key, value);
                match stored.and_then(|stored| self.visit_version(rows, unavailable, stored, &mut left, visit)) {
                    Ok(Visit::Continue) => ControlFlow::Continue(()),
                    Ok(Visit::Stopped) => {
                        stopped = Some([key, &[0]].concat());
                        ControlFlow::Break(())
                    }
                    Ok(Visit::Incomplete) => {
                        stopped = Some(key.to_vec());
                        ControlFlow::Break(())
                    }
                    Err(error) => {
                        failure = Some(error);
                        ControlFlow::Break(())
                    }
                }
            })?;
            if let Some(error) = failure {
                return Err(error);
            }
            match (stopped, next_table) {
                (Some(next), _) => {
                    self.next = next;
                    return Ok(false);
                }
                (None, None) => {
                    self.next = end.unwrap_or_default();
                    return Ok(true);
                }
                (None, Some(table)) => self.next = prefix(table, self.bucket),
            }
        }
    }

    fn visit_version(
        &mut self,
        rows: &impl RowSource,
        unavailable: &Unavailable,
        StoredVersion { bucket, key, row: version, stored_as }: StoredVersion,
        left: &mut usize,
        visit: &mut dyn FnMut(VisitedVersion<'_>) -> ControlFlow<()>,
    ) -> Result<Visit, RowError> {
        *left = left.saturating_sub(1);
        if let StoredAs::Superseded(_) = stored_as {
            return Ok(Visit::Continue);
        }
        let object = version.object();
        let bytes = object.map_or(0, |(attributes, _)| attributes.size);
        let health = match object {
            None => Some(Health::Intact),
            Some((_, Content::Ranges(ranges))) => Some(self.ranges_health(rows, unavailable, ranges, left)?),
            Some((_, content)) => self.manifest_health(rows, unavailable, content, bytes, left)?,
        };
        let Some(health) = health else { return Ok(Visit::Incomplete) };
        let visited = VisitedVersion { bucket, key: &key, version: &version, bytes, stored_as, health };
        Ok(if visit(visited).is_break() { Visit::Stopped } else { Visit::Continue })
    }

    /// The health of the worst part of a multipart upload.
    pub fn upload_health(
        rows: &impl RowSource,
        unavailable: &Unavailable,
        upload: UploadId,
    ) -> Result<Health, RowError> {
        let mut parts = Vec::new();
        PartRow::scan(rows, &PartRow::upload_prefix(upload), |_, part| {
            parts.push(part);
            ControlFlow::Continue(())
        })?;
        let mut lookups = usize::MAX;
        parts.iter().try_fold(Health::Intact, |worst, part| {
            let health = Self::new(None).manifest_health(rows, unavailable, &part.content, part.size, &mut lookups)?;
            Ok(health.map_or(worst, |health| worst.worse(health)))
        })
    }

    /// The health of a version that lists its extents directly, of which there are at most eight.
    fn ranges_health(
        &mut self,
        rows: &impl RowSource,
        unavailable: &Unavailable,
        ranges: &[ExtentRange],
        left: &mut usize,
    ) -> Result<Health, RowError> {
        let mut health = Health::Intact;
        for range in ranges {
            *left = left.saturating_sub(1);
            let extent = ExtentRow::require(rows, &range.extent)?;
            let local = match extent.place {
                // Inline extents are as durable as the metadata.
                ExtentPlace::Inline { .. } => continue,
                ExtentPlace::Stripe { stripe, .. } => {
                    Some(local_health(rows, unavailable, range.extent, self.stripe_health(rows, unavailable, stripe)?)?)
                }
                ExtentPlace::Remote => None,
            };
            health = health.worse(extent_health(rows, local, extent.packed())?);
        }
        Ok(health)
    }

    /// The health of a version with a manifest, resuming from the previous step. Returns `None` if the lookups run out.
    fn manifest_health(
        &mut self,
        rows: &impl RowSource,
        unavailable: &Unavailable,
        content: &Content,
        bytes: u64,
        left: &mut usize,
    ) -> Result<Option<Health>, RowError> {
        let PartialObject { mut at, mut health } =
            self.partial.take().unwrap_or(PartialObject { at: 0, health: Health::Intact });
        // Nothing is worse than lost, so the rest can be skipped.
        while at < bytes && health != Health::Lost {
            let places = query::locate(rows, content, at..bytes, LOCATE_BATCH_MAX)?;
            *left = left.saturating_sub(places.len());
            let Some(last) = places.last() else {
                return Err(RowError::Corrupt {
                    key: format!("{content:?}"),
                    reason: format!("no extent at byte {at}"),
                });
            };
            at = last.object_offset + u64::from(last.length);
            for place in &places {
                let local = match &place.place {
                    LocatedPlace::Inline(_) => continue,
                    LocatedPlace::Stripe { id, row, .. } => {
                        Some(local_health(rows, unavailable, place.extent, unavailable.health(*id, row))?)
                    }
                    LocatedPlace::Remote => None,
                };
                health = health.worse(extent_health(rows, local, place.copy)?);
            }
            // Check the budget only after the lookup, so that even the smallest step makes progress.
            if *left == 0 && at < bytes && health != Health::Lost {
                self.partial = Some(PartialObject { at, health });
                return Ok(None);
            }
        }
        Ok(Some(health))
    }

    fn stripe_health(
        &mut self,
        rows: &impl RowSource,
        unavailable: &Unavailable,
        id: StripeId,
    ) -> Result<Health, RowError> {
        if let Some(known) = self.stripes.get(&id) {
            return Ok(*known);
        }
        let row = StripeRow::require(rows, &id)?;
        let health = unavailable.health(id, &row);
        if self.stripes.len() == STRIPES_MAX {
            self.stripes.clear();
        }
        self.stripes.insert(id, health);
        Ok(health)
    }
}

/// The health of one extent, given that of its stripe. An extent can be readable although its stripe as a whole is not.
fn local_health(
    rows: &impl RowSource,
    unavailable: &Unavailable,
    id: ExtentId,
    of_stripe: Health,
) -> Result<Health, RowError> {
    if of_stripe.is_readable() {
        return Ok(of_stripe);
    }
    let extent = ExtentRow::require(rows, &id)?;
    let ExtentPlace::Stripe { stripe, offset } = extent.place else { return Ok(of_stripe) };
    Ok(unavailable.range_health(stripe, &StripeRow::require(rows, &stripe)?, offset..offset + u64::from(extent.length)))
}

/// Combines the health of an extent's stripe, if it has one, with that of its copy in the external backup.
fn extent_health(
    rows: &impl RowSource,
    stripe: Option<Health>,
    copy: Option<PackPosition>,
) -> Result<Health, RowError> {
    Ok(match (stripe, copy) {
        (Some(health), _) if health.is_readable() => health,
        (_, Some(copy)) if copy.is_usable(rows)? => stripe.map_or(Health::Intact, |_| Health::Degraded(0)),
        _ => stripe.unwrap_or(Health::Lost),
    })
}

enum Visit {
    Continue,
    Stopped,
    /// The lookups ran out inside the version.
    Incomplete,
}

fn prefix(table: Table, bucket: Option<BucketId>) -> Vec<u8> {
    bucket.map_or_else(|| vec![table as u8], |bucket| bucket_prefix(table, bucket))
}

/// Formats a URL-safe continuation token: `bucket.key.offset.health`, with the first three in hexadecimal.
impl fmt::Display for VersionWalk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(bucket) = self.bucket {
            write!(f, "{:x}", bucket.0)?;
        }
        f.write_str(".")?;
        self.next.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        let PartialObject { at, health } = self.partial.unwrap_or(PartialObject { at: 0, health: Health::Intact });
        write!(f, ".{at:x}.")?;
        match health {
            Health::Intact => f.write_str("w"),
            Health::Degraded(margin) => write!(f, "{margin}"),
            Health::Unreachable => f.write_str("u"),
            Health::Lost => f.write_str("l"),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid continuation token")]
pub struct InvalidToken;

impl FromStr for VersionWalk {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let parts: Vec<&str> = text.split('.').collect();
        let [bucket, next, at, health] = parts[..] else { return Err(InvalidToken) };
        let number = |text: &str| u64::from_str_radix(text, 16).map_err(|_| InvalidToken);
        let bucket = if bucket.is_empty() { None } else { Some(BucketId(number(bucket)?)) };
        if !next.is_ascii() || next.len() % 2 == 1 {
            return Err(InvalidToken);
        }
        let pairs = (0..next.len()).step_by(2).map(|from| u8::from_str_radix(&next[from..from + 2], 16));
        let next: Vec<u8> = pairs.collect::<Result<_, _>>().map_err(|_| InvalidToken)?;
        if !VERSION_TABLES.iter().any(|table| next.starts_with(&prefix(*table, bucket))) {
            return Err(InvalidToken);
        }
        let health = match health {
            "w" => Health::Intact,
            "u" => Health::Unreachable,
            "l" => Health::Lost,
            margin => Health::Degraded(margin.parse().map_err(|_| InvalidToken)?),
        };
        let partial = match number(at)? {
            0 => None,
            at => Some(PartialObject { at, health }),
        };
        Ok(Self { bucket, next, partial, stripes: HashMap::new() })
    }
}
