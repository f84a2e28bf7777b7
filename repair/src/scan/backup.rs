//! Identifies the stripes that hold only files of the metadata backup.
//!
//! Such stripes hold no user data, so they are not reported as lost. The backup job replaces a lost file, and deletes the files
//! from before a disaster recovery once that recovery is finished.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::StripeId;
use cairn_state_machine::rows::backup::BackupFileRow;
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::stripe::StripeLiveRow;
use cairn_state_machine::{Row, RowError, RowSource};

use super::PAGE;

pub(crate) async fn stripes(rows: &(impl RowSource + Sync)) -> Result<BTreeSet<StripeId>, RowError> {
    let extents: Vec<_> = BackupFileRow::all(rows)?.into_iter().map(|(_, file)| file.extent).collect();
    let (mut files, mut stripes) = (BTreeMap::<StripeId, u32>::new(), BTreeSet::new());
    for page in extents.chunks(PAGE) {
        for extent in page {
            let place = ExtentRow::get(rows, extent)?.map(|row| row.place);
            let Some(ExtentPlace::Stripe { stripe, .. }) = place else { continue };
            let count = files.entry(stripe).or_default();
            *count += 1;
            if StripeLiveRow::get(rows, &stripe)?.is_some_and(|live| live.extents == *count) {
                stripes.insert(stripe);
            }
        }
        tokio::task::yield_now().await;
    }
    Ok(stripes)
}
