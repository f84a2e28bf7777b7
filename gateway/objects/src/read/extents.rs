//! Reads the stored bytes of whole extents, for a standby site.

use std::ops::Range;

use bytes::Bytes;
use cairn_core::{Buffers, ExtentId, StripeId};
use cairn_metadata::View;
use cairn_placement::placement_of;
use cairn_state_machine::Row;
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::object::{Content, ExtentRange};
use cairn_state_machine::rows::stripe::StripeRow;
use futures::{StreamExt, TryStreamExt, stream};

use super::{ObjectReader, locate};
use crate::ObjectError;

const CONCURRENT_READS: usize = 16;

impl ObjectReader {
    pub(crate) async fn read_extents(
        &self,
        view: &View,
        extents: &[(ExtentId, ExtentRow)],
    ) -> Result<Vec<Vec<Bytes>>, ObjectError> {
        // Read neighboring extents of a stripe in one request, if the gap between them is no longer than the second extent. The
        // bytes read are then at most twice the bytes needed.
        let runs = extents.chunk_by(|(_, first), (_, next)| {
            span(first).zip(span(next)).is_some_and(|((stripe, first), (other, span))| {
                stripe == other && (first.end..=first.end + u64::from(next.length)).contains(&span.start)
            })
        });
        let reads = Vec::from_iter(runs.map(|run| self.read_run(view, run)));
        stream::iter(reads).buffered(CONCURRENT_READS).try_concat().await
    }

    /// Reads adjacent extents of a stripe together. If that fails, each extent is read separately and gets its own error.
    async fn read_run(&self, view: &View, run: &[(ExtentId, ExtentRow)]) -> Result<Vec<Vec<Bytes>>, ObjectError> {
        let spans = Vec::from_iter(run.iter().filter_map(|(_, row)| span(row)));
        if let [(id, first), .., (_, last)] = &spans[..]
            && let Ok(parts) =
                self.stripes.read(&placement_of(*id, &StripeRow::require(view, id)?), first.start..last.end).await
        {
            let (bytes, at) = (Buffers::shared().join(parts), |offset| (offset - first.start) as usize);
            return Ok(spans.iter().map(|(_, span)| vec![bytes.slice(at(span.start)..at(span.end))]).collect());
        }
        let mut extents = Vec::new();
        for (id, row) in run {
            let (length, range) = (row.logical_length(), 0..row.logical_length().into());
            let location =
                locate(view, &Content::Ranges(vec![ExtentRange { extent: *id, offset: 0, length }]), range.clone())?
                    .remove(0);
            extents.push(match self.read_stored(view, &location, &range).await {
                Err(local @ ObjectError::Unreadable(_)) => self.read_copy(view, &location, &range, Some(local)).await?,
                parts => parts?,
            });
        }
        Ok(extents)
    }
}

fn span(row: &ExtentRow) -> Option<(StripeId, Range<u64>)> {
    let ExtentPlace::Stripe { stripe, offset } = row.place else { return None };
    Some((stripe, offset..offset + u64::from(row.length)))
}
