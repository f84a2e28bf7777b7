//! Requests the rows that an operation is likely to read, after it has stopped at one that the source could not supply
//! at once. An operation with many extents would otherwise reveal only one such row per attempt.
//!
//! Nothing that is read here affects a result, so errors are ignored and the lists need not be complete.

use core::ops::ControlFlow;

use crate::operation::{NewContent, NewExtent, Operation};
use crate::row::{Row, prefix_end};
use crate::rows::extent::{ExtentPlace, ExtentRow};
use crate::rows::garbage::GarbageRow;
use crate::rows::manifest::{ManifestPageRow, ManifestPartsRow};
use crate::rows::object::{Content, ExtentRange, ObjectRow};
use crate::rows::spent::SpentWriteRow;
use crate::rows::stripe::{StripeLiveRow, StripeRow};
use crate::rows::upload::{PartRow, UploadId, UploadRetirementRow};
use crate::source::RowSource;

/// About as many parts as one operation can release.
const RETIRED_PARTS_MAX: usize = 256;

pub(crate) fn request_rows<S: RowSource + ?Sized>(source: &S, operation: &Operation) {
    let rows = LookAhead(source);
    match operation.unguarded() {
        Operation::CreateStripe { id, .. } => rows.request::<SpentWriteRow>(&id.0),
        Operation::PutObject { bucket, key, content, .. } => {
            rows.create_content(content);
            rows.release_object(rows.get(&(*bucket, key.clone())));
        }
        Operation::DeleteObject { bucket, key, .. } => rows.release_object(rows.get(&(*bucket, key.clone()))),
        Operation::PutPart { content, .. } => rows.create_content(content),
        Operation::AddManifestPage { extents, .. } => rows.create_extents(extents),
        Operation::AddPartsPage { upload, parts, .. } => {
            for part in parts.iter().filter_map(|part| rows.get::<PartRow>(&(*upload, part.number))) {
                ranges_of(&part.content).iter().for_each(|range| rows.request::<ExtentRow>(&range.extent));
            }
        }
        Operation::RetirePage { manifest, page } => {
            if let Some(row) = rows.get::<ManifestPageRow>(&(*manifest, *page)) {
                rows.release(&row.ranges);
            } else if let Some(row) = rows.get::<ManifestPartsRow>(&(*manifest, *page)) {
                row.parts.iter().for_each(|part| rows.release(ranges_of(&part.content)));
            }
        }
        Operation::RetireUpload { upload } => rows.release_parts(*upload),
        Operation::GarbageCollected { garbage } => garbage.iter().for_each(|key| rows.request::<GarbageRow>(key)),
        _ => {}
    }
}

fn ranges_of(content: &Content) -> &[ExtentRange] {
    match content {
        Content::Ranges(ranges) => ranges,
        Content::Manifest(_) => &[],
    }
}

struct LookAhead<'a, S: ?Sized>(&'a S);

impl<S: RowSource + ?Sized> LookAhead<'_, S> {
    fn get<R: Row>(&self, key: &R::Key) -> Option<R> {
        R::get(self.0, key).ok().flatten()
    }

    fn request<R: Row>(&self, key: &R::Key) {
        drop(self.0.get(&R::lookup_key(key)));
    }

    fn create_content(&self, content: &NewContent) {
        if let NewContent::Extents(extents) = content {
            self.create_extents(extents);
        }
    }

    fn create_extents(&self, extents: &[NewExtent]) {
        extents.iter().for_each(|extent| self.request::<ExtentRow>(&extent.id));
    }

    fn release_object(&self, row: Option<ObjectRow>) {
        if let Some((_, content)) = row.as_ref().and_then(ObjectRow::object) {
            self.release(ranges_of(content));
        }
    }

    fn release(&self, ranges: &[ExtentRange]) {
        for extent in ranges.iter().filter_map(|range| self.get::<ExtentRow>(&range.extent)) {
            // A stripe's row is read only when its last extent is released.
            if let ExtentPlace::Stripe { stripe, .. } = extent.place
                && self.get::<StripeLiveRow>(&stripe).is_some_and(|live| live.extents == 1)
            {
                self.request::<StripeRow>(&stripe);
            }
        }
    }

    fn release_parts(&self, upload: UploadId) {
        let Some(retirement) = self.get::<UploadRetirementRow>(&upload) else { return };
        let (from, to) = (PartRow::key(&(upload, retirement.next_part)), prefix_end(&PartRow::upload_prefix(upload)));
        let mut parts = Vec::new();
        drop(self.0.scan(&from, to.as_deref(), &mut |key, value| {
            parts.push(PartRow::decode(key, value));
            if parts.len() < RETIRED_PARTS_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        }));
        parts.iter().flatten().for_each(|part| self.release(ranges_of(&part.content)));
    }
}
