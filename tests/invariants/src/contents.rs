//! Checks that referenced extents and manifests exist and have correct reference counts.

use std::collections::BTreeMap;

use cairn_core::units::{MANIFEST_PAGE_PARTS_MAX, MANIFEST_PAGE_RANGES_MAX, VERSION_RANGES_MAX};
use cairn_core::{ExtentId, StripeId};

use crate::Loaded;
use cairn_state_machine::rows::extent::ExtentPlace;
use cairn_state_machine::rows::manifest::{ManifestId, ManifestPart, ManifestRow, ManifestState};
use cairn_state_machine::rows::object::{Content, ExtentRange};

fn ranges(rows: &Loaded) -> impl Iterator<Item = &ExtentRange> {
    let direct = rows.contents().filter_map(|content| match content {
        Content::Ranges(ranges) => Some(ranges),
        Content::Manifest(_) => None,
    });
    direct.chain(rows.pages.values().map(|page| &page.ranges)).flatten().chain(&rows.backup_files)
}

/// Each range is within an existing extent, and a version's content matches its size.
pub(crate) fn ranges_are_within_extents(rows: &Loaded, violations: &mut Vec<String>) {
    for range in ranges(rows) {
        match rows.extents.get(&range.extent) {
            None => violations.push(format!("{:?} is referenced but does not exist", range.extent)),
            Some(row) if range.offset.checked_add(range.length).is_none_or(|end| end > row.logical_length()) => {
                violations.push(format!("a range exceeds the bounds of {:?}", range.extent));
            }
            Some(_) => {}
        }
    }
    for content in rows.contents() {
        if let Content::Ranges(ranges) = content
            && ranges.len() > VERSION_RANGES_MAX
        {
            violations.push(format!("{} ranges exceed the limit of {VERSION_RANGES_MAX}", ranges.len()));
        }
    }
    for row in rows.stored_versions() {
        let Some((attributes, content)) = row.object() else { continue };
        let bytes = rows.bytes_of(content);
        if bytes != attributes.size {
            violations.push(format!("version {} of {} bytes refers to {bytes}", row.version, attributes.size));
        }
    }
}

/// Each extent is within an existing stripe, or is inline with a matching hash.
pub(crate) fn extents_are_within_stripes(rows: &Loaded, violations: &mut Vec<String>) {
    for (id, extent) in &rows.extents {
        let valid = match &extent.place {
            ExtentPlace::Inline { bytes, hash } => {
                bytes.len() == extent.length as usize && blake3::hash(bytes).as_bytes() == hash
            }
            ExtentPlace::Stripe { stripe, offset } => rows
                .stripes
                .get(stripe)
                .is_some_and(|stripe| offset + u64::from(extent.length) <= stripe.shape.data_bytes()),
            ExtentPlace::Remote => extent.packed().is_some(),
        };
        if !valid {
            violations.push(format!("{id:?} has an invalid location: {:?}", extent.place));
        }
    }
}

/// The reference counts of extents and manifests are correct.
pub(crate) fn references_balance(rows: &Loaded, violations: &mut Vec<String>) {
    let mut extents: BTreeMap<ExtentId, u32> = BTreeMap::new();
    let kept = rows.copy_queue.iter().filter(|(_, row)| row.is_kept).map(|((_, extent), _)| *extent);
    for extent in ranges(rows).map(|range| range.extent).chain(kept) {
        *extents.entry(extent).or_default() += 1;
    }
    for (id, extent) in &rows.extents {
        let counted = extents.get(id).copied().unwrap_or(0);
        if counted != extent.references || counted == 0 {
            violations.push(format!("{id:?} records {} references but has {counted}", extent.references));
        }
    }
    let mut manifests: BTreeMap<ManifestId, u32> = BTreeMap::new();
    for content in rows.contents() {
        if let Content::Manifest(id) = content {
            *manifests.entry(*id).or_default() += 1;
        }
    }
    for (id, manifest) in &rows.manifests {
        let counted = manifests.remove(id).unwrap_or(0);
        let valid = match manifest.state {
            ManifestState::Referenced(references) => counted == references && counted > 0,
            ManifestState::Pending(_) | ManifestState::Retiring => counted == 0,
        };
        if !valid {
            violations.push(format!("manifest {id:?} is {:?} but has {counted} references", manifest.state));
        }
    }
    violations.extend(manifests.keys().map(|id| format!("manifest {id:?} is referenced but does not exist")));
}

/// Each stripe has correct live counters and at least one live extent.
pub(crate) fn stripe_live_counts_balance(rows: &Loaded, violations: &mut Vec<String>) {
    let mut counted: BTreeMap<StripeId, (u32, u64)> = BTreeMap::new();
    for extent in rows.extents.values() {
        if let ExtentPlace::Stripe { stripe, .. } = extent.place {
            let count = counted.entry(stripe).or_default();
            *count = (count.0 + 1, count.1 + u64::from(extent.length));
        }
    }
    for id in rows.stripes.keys() {
        let count = counted.get(id).copied().unwrap_or_default();
        let recorded = rows.stripe_live.get(id).map(|live| (live.extents, live.bytes));
        if recorded != Some(count) || count.0 == 0 {
            violations.push(format!("{id:?} records {recorded:?} live extents and bytes but has {count:?}"));
        }
    }
    for id in rows.stripe_live.keys().filter(|id| !rows.stripes.contains_key(id)) {
        violations.push(format!("{id:?} has live counters but does not exist"));
    }
}

/// The common properties of both kinds of page.
struct Page {
    offset: u64,
    bytes: u64,
    entries: usize,
    entries_max: usize,
}

impl Page {
    fn of(rows: &Loaded, id: ManifestId, number: u32, of_parts: bool) -> Option<Self> {
        if of_parts {
            let page = rows.parts_pages.get(&(id, number))?;
            let bytes = page.parts.iter().map(|part| part.size).sum();
            Some(Self { offset: page.offset, bytes, entries: page.parts.len(), entries_max: MANIFEST_PAGE_PARTS_MAX })
        } else {
            let page = rows.pages.get(&(id, number))?;
            let bytes = page.ranges.iter().map(|range| u64::from(range.length)).sum();
            Some(Self { offset: page.offset, bytes, entries: page.ranges.len(), entries_max: MANIFEST_PAGE_RANGES_MAX })
        }
    }
}

/// A manifest's pages are contiguous, and each page has a manifest. A retiring manifest lacks only leading pages.
pub(crate) fn manifests_are_complete(rows: &Loaded, violations: &mut Vec<String>) {
    for (id, manifest) in &rows.manifests {
        let retirement = rows.retirements.get(id);
        if (manifest.state == ManifestState::Retiring) != retirement.is_some() {
            violations
                .push(format!("manifest {id:?} is {:?} but its retirement row is {retirement:?}", manifest.state));
        }
        let first = retirement.map_or(0, |retirement| retirement.next_page);
        let mut end = None;
        for number in first..manifest.pages {
            let Some(page) = Page::of(rows, *id, number, manifest.parts.is_some()) else {
                violations.push(format!("manifest {id:?} has no page {number}"));
                continue;
            };
            let follows = end.map_or(first > 0 || retirement.is_some() || page.offset == 0, |end| page.offset == end);
            if !follows || page.entries == 0 || page.entries > page.entries_max {
                violations
                    .push(format!("page {number} of manifest {id:?} is not contiguous, or is empty or too large"));
            }
            end = Some(page.offset + page.bytes);
        }
        if end != Some(manifest.bytes) {
            violations.push(format!("manifest {id:?} of {} bytes has pages up to {end:?}", manifest.bytes));
        }
        parts_are_counted(rows, *id, manifest, violations);
    }
    let pages = rows.pages.keys().map(|key| (key, false));
    for ((id, page), of_parts) in pages.chain(rows.parts_pages.keys().map(|key| (key, true))) {
        let reachable = rows.manifests.get(id).is_some_and(|manifest| {
            manifest.parts.is_some() == of_parts
                && (rows.retirements.get(id).map_or(0, |retirement| retirement.next_page)..manifest.pages)
                    .contains(page)
        });
        if !reachable {
            violations.push(format!("page {page} of manifest {id:?} is unreachable"));
        }
    }
    for id in rows.retirements.keys().filter(|id| !rows.manifests.contains_key(id)) {
        violations.push(format!("manifest {id:?} has a retirement row but does not exist"));
    }
}

/// A manifest's parts match its header, ascend in number, have the size of their content and are not nested.
fn parts_are_counted(rows: &Loaded, id: ManifestId, manifest: &ManifestRow, violations: &mut Vec<String>) {
    let Some(summary) = manifest.parts else { return };
    let pages = rows.parts_pages.range((id, 0)..(id, u32::MAX));
    let parts: Vec<&ManifestPart> = pages.flat_map(|(_, page)| &page.parts).collect();
    let last = parts.last().map(|part| part.number);
    let counted = manifest.state == ManifestState::Retiring || parts.len() == usize::from(summary.count);
    if !counted || last != Some(summary.last) || !parts.is_sorted_by(|a, b| a.number < b.number) {
        violations.push(format!("manifest {id:?} records {summary:?} but has {} parts up to {last:?}", parts.len()));
    }
    for part in parts {
        let bytes = rows.bytes_of(&part.content);
        if bytes != part.size {
            violations.push(format!("part {} of {id:?} has {} bytes and refers to {bytes}", part.number, part.size));
        }
        if let Content::Manifest(inner) = part.content
            && rows.manifests.get(&inner).is_some_and(|inner| inner.parts.is_some())
        {
            violations.push(format!("part {} of {id:?} is made of parts", part.number));
        }
    }
}
