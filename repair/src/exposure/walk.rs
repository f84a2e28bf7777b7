//! Walks all object versions and determines the health of each, in steps with a bounded number of lookups.
//!
//! A step can end anywhere, even inside a large object. A [`VersionWalk`] can be serialized as a continuation token and
//! resumed later on newer rows.

use core::fmt;
use core::ops::ControlFlow;
use core::str::FromStr;
use std::collections::HashMap;

use cairn_core::{BucketId, ObjectKey, StripeId};
use cairn_metadata::query::{self, LocatedPlace};
use cairn_state_machine::row::{Row, Table, prefix_end};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::object::{Content, ExtentRange, ObjectRow, OlderVersionRow};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{RowError, RowSource};

use super::{Away, Standing};

/// Number of extents of a large object located at a time.
const PLACES: usize = 256;

/// Capacity of the stripe cache. Objects that share a stripe usually have nearby keys.
const STRIPES_MAX: usize = 16 * 1024;

/// A version visited by the walk.
#[derive(Debug)]
pub struct Seen<'a> {
    /// Its bucket.
    pub bucket: BucketId,
    /// Its key.
    pub key: &'a ObjectKey,
    /// Its row. A delete marker has no data and is always intact.
    pub version: &'a ObjectRow,
    /// Its size.
    pub bytes: u64,
    /// Whether it is the current version of its key.
    pub newest: bool,
    /// Its health.
    pub standing: Standing,
}

/// Progress within a large object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Begun {
    at: u64,
    standing: Standing,
}

/// The state of a walk.
#[derive(Debug, Clone)]
pub struct Walk {
    /// Restricts the walk to one bucket.
    bucket: Option<BucketId>,
    /// The lower bound of the next row's key.
    next: Vec<u8>,
    begun: Option<Begun>,
    /// A cache of stripe health, valid for one view and one scan. A walk resumed from a token starts with it empty.
    stripes: HashMap<StripeId, Standing>,
}

impl Walk {
    /// Starts a walk over one bucket, or over all.
    pub fn over(bucket: Option<BucketId>) -> Self {
        Self { bucket, next: prefix(Table::Object, bucket), begun: None, stripes: HashMap::new() }
    }

    /// Continues until `lookups_max` rows were read or the visitor breaks. Returns `true` at the end.
    pub fn step(
        &mut self,
        rows: &impl RowSource,
        away: &Away,
        lookups_max: usize,
        visit: &mut dyn FnMut(Seen<'_>) -> ControlFlow<()>,
    ) -> Result<bool, RowError> {
        let mut left = lookups_max.max(1);
        loop {
            let older = self.next.first() == Some(&(Table::OlderVersion as u8));
            let table = if older { Table::OlderVersion } else { Table::Object };
            let end = prefix_end(&prefix(table, self.bucket));
            let from = core::mem::take(&mut self.next);
            let (mut failure, mut stopped) = (None, None);
            rows.scan(&from, end.as_deref(), &mut |key, value| {
                if key != &from[..] {
                    // The partly visited object has been deleted.
                    self.begun = None;
                }
                if left == 0 {
                    stopped = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                match self.version(rows, away, (key, value), !older, &mut left, visit) {
                    Ok(Went::On) => ControlFlow::Continue(()),
                    Ok(Went::Aside) => {
                        stopped = Some([key, &[0]].concat());
                        ControlFlow::Break(())
                    }
                    Ok(Went::Short) => {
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
            match stopped {
                Some(next) => {
                    self.next = next;
                    return Ok(false);
                }
                None if older => {
                    self.next = end.unwrap_or_default();
                    return Ok(true);
                }
                None => self.next = prefix(Table::OlderVersion, self.bucket),
            }
        }
    }

    fn version(
        &mut self,
        rows: &impl RowSource,
        away: &Away,
        (key, value): (&[u8], &bytes::Bytes),
        newest: bool,
        left: &mut usize,
        visit: &mut dyn FnMut(Seen<'_>) -> ControlFlow<()>,
    ) -> Result<Went, RowError> {
        let (bucket, name, version) = if newest {
            let (bucket, name) = ObjectRow::parse_key(key)?;
            (bucket, name, ObjectRow::decode(key, value)?)
        } else {
            let (bucket, name, _) = OlderVersionRow::parse_key(key)?;
            (bucket, name, OlderVersionRow::decode(key, value)?.0)
        };
        *left = left.saturating_sub(1);
        let object = version.object();
        let bytes = object.map_or(0, |(attributes, _)| attributes.size);
        let standing = match object {
            None => Some(Standing::Whole),
            Some((_, Content::Ranges(ranges))) => Some(self.short(rows, away, ranges, left)?),
            Some((_, content)) => self.long(rows, away, content, bytes, left)?,
        };
        let Some(standing) = standing else { return Ok(Went::Short) };
        let seen = Seen { bucket, key: &name, version: &version, bytes, newest, standing };
        Ok(if visit(seen).is_break() { Went::Aside } else { Went::On })
    }

    /// The health of a version that lists its extents directly, of which there are at most eight.
    fn short(
        &mut self,
        rows: &impl RowSource,
        away: &Away,
        ranges: &[ExtentRange],
        left: &mut usize,
    ) -> Result<Standing, RowError> {
        let mut standing = Standing::Whole;
        for range in ranges {
            *left = left.saturating_sub(1);
            let extent = ExtentRow::get(rows, &range.extent)?;
            let extent = extent.ok_or_else(|| RowError::missing::<ExtentRow>(&ExtentRow::key(&range.extent)))?;
            // Inline extents are as durable as the metadata.
            let ExtentPlace::Stripe { stripe, .. } = extent.place else { continue };
            standing = standing.worse(self.stripe(rows, away, stripe)?);
        }
        Ok(standing)
    }

    /// The health of a version with a manifest, resuming from the previous step. Returns `None` if the lookups run out.
    fn long(
        &mut self,
        rows: &impl RowSource,
        away: &Away,
        content: &Content,
        bytes: u64,
        left: &mut usize,
    ) -> Result<Option<Standing>, RowError> {
        let Begun { mut at, mut standing } = self.begun.take().unwrap_or(Begun { at: 0, standing: Standing::Whole });
        // Nothing is worse than lost, so the rest can be skipped.
        while at < bytes && standing != Standing::Lost {
            let places = query::locate(rows, content, at..bytes, PLACES)?;
            *left = left.saturating_sub(places.len());
            let Some(last) = places.last() else {
                return Err(RowError::Damaged { key: format!("{content:?}"), what: format!("no extent at byte {at}") });
            };
            at = last.object_offset + u64::from(last.length);
            for place in &places {
                if let LocatedPlace::Stripe { id, row, .. } = &place.place {
                    standing = standing.worse(away.standing(*id, row));
                }
            }
            // Check after the lookup, so that even the smallest step makes progress.
            if *left == 0 && at < bytes && standing != Standing::Lost {
                self.begun = Some(Begun { at, standing });
                return Ok(None);
            }
        }
        Ok(Some(standing))
    }

    fn stripe(&mut self, rows: &impl RowSource, away: &Away, id: StripeId) -> Result<Standing, RowError> {
        if let Some(known) = self.stripes.get(&id) {
            return Ok(*known);
        }
        let row = StripeRow::get(rows, &id)?;
        let row = row.ok_or_else(|| RowError::missing::<StripeRow>(&StripeRow::key(&id)))?;
        let standing = away.standing(id, &row);
        if self.stripes.len() == STRIPES_MAX {
            self.stripes.clear();
        }
        self.stripes.insert(id, standing);
        Ok(standing)
    }
}

/// How the visit of a version ended.
enum Went {
    On,
    /// The visitor asked to stop.
    Aside,
    /// The lookups ran out inside the version.
    Short,
}

fn prefix(table: Table, bucket: Option<BucketId>) -> Vec<u8> {
    let mut prefix = vec![table as u8];
    if let Some(bucket) = bucket {
        prefix.extend_from_slice(&bucket.to_bytes());
    }
    prefix
}

/// Formats a URL-safe continuation token: `bucket.key.offset.health`, with the first three in hexadecimal.
impl fmt::Display for Walk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(bucket) = self.bucket {
            write!(f, "{:x}", bucket.0)?;
        }
        f.write_str(".")?;
        self.next.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        let Begun { at, standing } = self.begun.unwrap_or(Begun { at: 0, standing: Standing::Whole });
        write!(f, ".{at:x}.")?;
        match standing {
            Standing::Whole => f.write_str("w"),
            Standing::Survives(margin) => write!(f, "{margin}"),
            Standing::Unreachable => f.write_str("u"),
            Standing::Lost => f.write_str("l"),
        }
    }
}

/// A continuation token cannot be parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid continuation token")]
pub struct NoPlace;

impl FromStr for Walk {
    type Err = NoPlace;

    fn from_str(text: &str) -> Result<Self, NoPlace> {
        let parts: Vec<&str> = text.split('.').collect();
        let [bucket, next, at, standing] = parts[..] else { return Err(NoPlace) };
        let number = |text: &str| u64::from_str_radix(text, 16).map_err(|_| NoPlace);
        let bucket = if bucket.is_empty() { None } else { Some(BucketId(number(bucket)?)) };
        if !next.is_ascii() || next.len() % 2 == 1 {
            return Err(NoPlace);
        }
        let pairs = (0..next.len()).step_by(2).map(|from| u8::from_str_radix(&next[from..from + 2], 16));
        let next: Vec<u8> = pairs.collect::<Result<_, _>>().map_err(|_| NoPlace)?;
        let inside = |table| next.starts_with(&prefix(table, bucket));
        if !inside(Table::Object) && !inside(Table::OlderVersion) {
            return Err(NoPlace);
        }
        let standing = match standing {
            "w" => Standing::Whole,
            "u" => Standing::Unreachable,
            "l" => Standing::Lost,
            margin => Standing::Survives(margin.parse().map_err(|_| NoPlace)?),
        };
        let begun = match number(at)? {
            0 => None,
            at => Some(Begun { at, standing }),
        };
        Ok(Self { bucket, next, begun, stripes: HashMap::new() })
    }
}

#[cfg(test)]
mod tests;
