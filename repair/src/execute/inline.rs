//! Moves inline extents into full stripes. Small writes commit their data in the metadata, where it stays until there is enough for
//! a stripe.

use std::ops::ControlFlow;

use cairn_core::units::{MIB, STRIPE_EXTENTS_MAX};
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::extent::ExtentRow;
use cairn_state_machine::rows::inline::{InlineExtentRow, InlineLedgerRow};
use cairn_state_machine::{RowError, RowSource};
use futures::future::join_all;

use crate::execute::rewriter::selection::Selection;
use crate::execute::rewriter::{Destination, Rewrite, Rewriter, Rewritten};
use crate::scan::scan_table;
use crate::status::jobs::Amount;

/// This much data fills a stripe, regardless of the number of extents.
const STRIPE_BYTES: u64 = 8 * MIB;

/// Bounds the leader's memory, which holds the data of every stripe that is being filled.
const STRIPES_IN_FLIGHT_MAX: usize = 4;

/// The amount of inline data if it is enough for a stripe, and zero otherwise.
pub(crate) fn due(rows: &impl RowSource) -> Result<Amount, RowError> {
    let inline = InlineLedgerRow::get(rows, &())?.unwrap_or_default();
    let fills = inline.extents >= STRIPE_EXTENTS_MAX as u64 || inline.bytes >= STRIPE_BYTES;
    Ok(if fills { Amount { chunks: inline.extents, bytes: inline.bytes } } else { Amount::default() })
}

/// Packs a few stripes if there is enough inline data, and returns the result of each.
pub async fn fill_stripes(rewriter: &Rewriter) -> Result<Vec<Rewritten>, RowError> {
    let count = rewriter.nodes()?.clamp(1, STRIPES_IN_FLIGHT_MAX);
    // A stale view is safe: the moves of extents that have changed are rejected.
    let rewrites = select(&rewriter.stripes.client.read_stale(), count)?;
    Ok(join_all(rewrites.iter().map(|rewrite| rewriter.run(rewrite))).await)
}

/// Selects inline extents for up to `count` full stripes, all of the first extent's profile. If that profile has too few extents
/// to fill a stripe, selects them for one partial stripe.
fn select(rows: &impl RowSource, count: usize) -> Result<Vec<Rewrite>, RowError> {
    let mut full = Vec::new();
    if due(rows)?.chunks == 0 {
        return Ok(full);
    }
    let mut open = None;
    let mut bytes = 0;
    scan_table::<InlineExtentRow>(rows, Table::InlineExtent, &[Table::InlineExtent as u8], &mut |name, _| {
        let id = InlineExtentRow::parse_key(name)?;
        let row = ExtentRow::require(rows, &id)?;
        let empty = || Rewrite { selections: Vec::new(), profile: row.profile, destination: Destination::Fitted };
        let rewrite = open.get_or_insert_with(empty);
        if rewrite.profile != row.profile {
            return Ok(ControlFlow::Continue(()));
        }
        rewrite.selections.push(Selection::Inline(id));
        bytes += u64::from(row.length);
        if rewrite.selections.len() == STRIPE_EXTENTS_MAX || bytes >= STRIPE_BYTES {
            full.push(std::mem::replace(rewrite, empty()));
            bytes = 0;
        }
        Ok(if full.len() == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(if full.is_empty() { Vec::from_iter(open) } else { full })
}
