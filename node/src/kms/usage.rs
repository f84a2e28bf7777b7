//! Counts what each master key protects. Like an audit, it reads one view in short steps and uses at most half a core.

use core::ops::ControlFlow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::Empty;
use cairn_admin_api::api::kms::KeyUsage;
use cairn_core::Clock;
use cairn_metadata::View;
use cairn_objects::encryption::master_key_name;
use cairn_objects::encryption::rewrap::{KeyScan, MasterKeyId, StoredKey};
use cairn_state_machine::operation::RewrapTarget;
use cairn_state_machine::row::Table;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow};
use cairn_state_machine::{Row, RowError};

use super::Kms;
use crate::api_error::Result;

const STEP_ROWS: usize = 4096;

/// Bounds the pause after a step, which otherwise lasts as long as the step did. On a busy machine, most of that time was spent
/// waiting, not working.
const PAUSE_MAX: Duration = Duration::from_millis(50);

const BUCKETS_LISTED_MAX: usize = 100;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counts {
    pub versions: u64,
    pub uploads: u64,
    pub undecryptable: u64,
}

pub async fn get(kms: Arc<Kms>, _: Empty) -> Result<Vec<KeyUsage>> {
    let view = kms.nodes.client.read().await?.into_rows_only();
    list(&view, &kms).await
}

/// Like [`get`], but from this node's rows, so that it needs no quorum.
pub async fn of_local_rows(kms: &Kms) -> Result<Vec<KeyUsage>> {
    list(&kms.nodes.client.read_stale().into_rows_only(), kms).await
}

async fn list(view: &View, kms: &Kms) -> Result<Vec<KeyUsage>> {
    let counts = count(view, kms).await?;
    let mut usage = Vec::new();
    for (MasterKeyId { name, version }, Counts { versions, uploads, undecryptable }) in counts {
        usage.push(KeyUsage { name, vault_version: version, versions, uploads, undecryptable });
    }
    Ok(usage)
}

pub(super) async fn count(view: &View, kms: &Kms) -> Result<BTreeMap<MasterKeyId, Counts>> {
    let (mut scan, mut usage) = (KeyScan::default(), BTreeMap::<MasterKeyId, Counts>::new());
    while !scan.is_finished() {
        for stored in step(&mut scan, view.clone(), &*kms.clock).await? {
            let is_undecryptable = stored.has_other_master(kms.keys.master_keys());
            let counts = usage.entry(stored.master).or_default();
            counts.undecryptable += u64::from(is_undecryptable);
            match stored.target {
                RewrapTarget::Version(_) | RewrapTarget::Past(_) => counts.versions += 1,
                RewrapTarget::Upload(_) => counts.uploads += 1,
            }
        }
    }
    Ok(usage)
}

/// Reads the next rows, and then pauses for as long as that took.
pub(super) async fn step(scan: &mut KeyScan, view: View, clock: &dyn Clock) -> Result<Vec<StoredKey>> {
    let (started, mut moved) = (clock.elapsed(), std::mem::take(scan));
    // Reading rows may block on files.
    let (found, moved) = tokio::task::spawn_blocking(move || (moved.step(&view, STEP_ROWS), moved)).await?;
    *scan = moved;
    tokio::time::sleep(clock.elapsed().since(started).min(PAUSE_MAX)).await;
    Ok(found?)
}

/// The names of the buckets whose default encryption uses the key `master`, at most `BUCKETS_LISTED_MAX`.
pub(super) fn buckets_with_default(view: &View, master: &str) -> Result<Vec<String>, RowError> {
    let mut buckets = Vec::new();
    BucketConfigRow::scan(view, &[Table::BucketConfig as u8], |(bucket, _), row| {
        if let BucketConfig::Encryption(default) = row.config
            && default.key.as_deref().map(master_key_name) == Some(master)
        {
            buckets.push(bucket);
        }
        if buckets.len() < BUCKETS_LISTED_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    let mut names = Vec::new();
    for bucket in buckets {
        names.extend(BucketRow::get(view, &bucket)?.map(|row| row.name.to_string()));
    }
    Ok(names)
}
