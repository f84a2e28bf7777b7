//! After an operation has stopped at an uncached row, requests the other rows that it is likely to read. An operation with many
//! extents would otherwise reveal only one uncached row per attempt.
//!
//! Nothing that is read here affects a result, so errors are ignored and the lists need not be complete.

use core::ops::ControlFlow;

use cairn_core::{BucketId, ExtentId};

use crate::apply::history::expire::CHANGES_MAX;
use crate::operation::{BackupChange, HistoryChange, NewContent, NewExtent, Operation, PackChange};
use crate::row::{Row, Table, prefix_end};
use crate::rows::change::ChangeRow;
use crate::rows::commit_token::CommitTokenRow;
use crate::rows::extent::{ExtentPlace, ExtentRow};
use crate::rows::garbage::GarbageRow;
use crate::rows::history::{HistoryRow, PastRow, bucket_prefix};
use crate::rows::manifest::{ManifestPageRow, ManifestPartsRow};
use crate::rows::object::{Content, ExtentRange, ObjectRow};
use crate::rows::pack::{CopyQueueRow, ExtentCopy, PackRow};
use crate::rows::spent::SpentWriteRow;
use crate::rows::stripe::{StripeLiveRow, StripeRow};
use crate::rows::upload::{BucketUploadsRow, PartRow, UploadId, UploadRetirementRow};
use crate::source::RowSource;

/// About as many parts as one operation can release.
const RETIRED_PARTS_MAX: usize = 256;

pub(crate) fn request_rows(source: &dyn RowSource, operation: &Operation) {
    let rows = LookAhead(source);
    match operation.unguarded() {
        Operation::CreateStripe { id, .. } => rows.request::<SpentWriteRow>(&id.0),
        Operation::PutObject { bucket, key, content, .. } => {
            rows.request::<BucketUploadsRow>(bucket);
            rows.create_content(content);
            rows.release_object(rows.get(&(*bucket, key.clone())));
        }
        Operation::DeleteObject { bucket, key, .. } => rows.release_object(rows.get(&(*bucket, key.clone()))),
        Operation::Import(_, operation) => request_rows(source, operation),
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
        Operation::Backup(BackupChange::Pack { change, .. }) => match change {
            PackChange::Copy { extents, .. } => rows.release_extents(&mut extents.iter().map(|(id, _)| *id)),
            PackChange::Defer(extents) | PackChange::Offload(_, extents, ..) => {
                rows.release_extents(&mut extents.iter().copied())
            }
            _ => {}
        },
        Operation::RetireUpload { upload } => rows.release_parts(*upload),
        Operation::History(bucket, HistoryChange::Expire { .. }) => rows.expire(*bucket),
        Operation::ExpireCommitTokens(keys) => keys.iter().for_each(|key| rows.request::<CommitTokenRow>(key)),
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

struct LookAhead<'a>(&'a dyn RowSource);

impl LookAhead<'_> {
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
        self.release_extents(&mut ranges.iter().map(|range| range.extent));
    }

    fn release_extents(&self, extents: &mut dyn Iterator<Item = ExtentId>) {
        for (id, extent) in extents.filter_map(|id| Some((id, self.get::<ExtentRow>(&id)?))) {
            match extent.copy {
                Some(ExtentCopy::Queued(index)) => self.request::<CopyQueueRow>(&(index, id)),
                Some(ExtentCopy::Packed(position)) => self.request::<PackRow>(&position.pack),
                None => {}
            }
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
        let from = PartRow::key(&(upload, retirement.next_part));
        let parts = self.page::<PartRow>(&PartRow::upload_prefix(upload), &from, RETIRED_PARTS_MAX);
        parts.iter().for_each(|part| self.release(ranges_of(&part.content)));
    }

    /// Requests the rows that the expiry of history will read. They are old, and so are rarely cached.
    fn expire(&self, bucket: BucketId) {
        let Some(history) = self.get::<HistoryRow>(&bucket) else { return };
        let from = ChangeRow::key_after(bucket, history.expired);
        for change in self.page::<ChangeRow>(&bucket_prefix(Table::Change, bucket), &from, CHANGES_MAX) {
            for id in change.past {
                self.release_object(self.get::<PastRow>(&(bucket, change.key.clone(), id)).map(|past| past.row));
            }
        }
        if let Some(sweep) = history.sweep {
            let prefix = bucket_prefix(Table::Past, bucket);
            let rows = self.page::<PastRow>(&prefix, prefix.as_slice().max(&sweep.next), CHANGES_MAX);
            rows.into_iter().for_each(|past| self.release_object(Some(past.row)));
        }
    }

    fn page<R: Row>(&self, prefix: &[u8], from: &[u8], limit: usize) -> Vec<R> {
        let mut rows = Vec::new();
        drop(self.0.scan(from, prefix_end(prefix).as_deref(), &mut |key, value| {
            rows.push(R::decode(key, value));
            if rows.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        }));
        rows.into_iter().flatten().collect()
    }
}
