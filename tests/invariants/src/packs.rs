//! Checks the backup copies of extents against the upload queue, the packs and their ledger.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::{StripeId, WriteId};

use crate::Loaded;
use cairn_state_machine::rows::extent::ExtentPlace;
use cairn_state_machine::rows::pack::{ExtentCopy, PackRow, PackTotals};

pub(crate) fn packs_balance(rows: &Loaded, violations: &mut Vec<String>) {
    let mut used = BTreeMap::<WriteId, (u64, u64)>::new();
    let mut copied = BTreeMap::<StripeId, u32>::new();
    for (extent, position) in rows.extents.values().filter_map(|extent| Some((extent, extent.packed()?))) {
        let (live, remote) = used.entry(position.pack).or_default();
        *live += u64::from(extent.length);
        match extent.place {
            ExtentPlace::Stripe { stripe, .. } => *copied.entry(stripe).or_default() += 1,
            _ => *remote += u64::from(extent.length),
        }
    }
    for (id, pack) in &rows.packs {
        let counted = used.remove(id).unwrap_or_default();
        if counted != (pack.live_bytes, pack.remote_bytes) || pack.dead_since.is_some() != (counted.0 == 0) {
            violations.push(format!("{pack:?} has {counted:?} live and remote bytes"));
        }
    }
    violations.extend(used.keys().map(|id| format!("pack {id} is referenced but does not exist")));
    for (id, live) in rows.stripe_live.iter().filter(|(id, live)| live.copied.as_ref() != copied.get(id)) {
        violations.push(format!("{id:?} records {:?} copied extents but has {:?}", live.copied, copied.get(id)));
    }
    let sum = |value: fn(&PackRow) -> u64| rows.packs.values().map(value).sum();
    let counted = PackTotals {
        packs: sum(|_| 1),
        dead_packs: sum(|pack| (pack.live_bytes == 0).into()),
        file_bytes: sum(|pack| u64::from(pack.file.bytes) * u64::from(!pack.is_lost)),
        live_bytes: sum(|pack| pack.live_bytes),
        remote_bytes: sum(|pack| pack.remote_bytes),
        lost_bytes: sum(|pack| pack.live_bytes * u64::from(pack.is_lost)),
        lost_remote_bytes: sum(|pack| pack.remote_bytes * u64::from(pack.is_lost)),
    };
    if counted != rows.copy_ledger.totals {
        violations.push(format!("the ledger records {:?}, but the packs have {counted:?}", rows.copy_ledger.totals));
    }
}

pub(crate) fn copy_queue_balances(rows: &Loaded, violations: &mut Vec<String>) {
    let ledger = &rows.copy_ledger;
    let mut unmatched: BTreeSet<_> = rows.copy_queue.keys().collect();
    let (mut queued, mut kept, mut pending) = (0, 0, 0);
    for (id, extent) in &rows.extents {
        let Some(ExtentCopy::Queued(index)) = extent.copy else { continue };
        if !unmatched.remove(&(index, *id)) {
            violations.push(format!("{id:?} has no queue row"));
            continue;
        }
        let length = u64::from(extent.length);
        queued += length;
        kept += length * u64::from(rows.copy_queue[&(index, *id)].is_kept);
        pending += length * u64::from(ledger.cut.is_some_and(|cut| index <= cut.point.index));
    }
    violations.extend(unmatched.iter().map(|key| format!("the extent of queue row {key:?} is not queued")));
    let is_cut_valid = ledger.cut.is_none_or(|cut| cut.pending_bytes == pending && kept <= cut.kept_bytes_max);
    if (ledger.queued_bytes, ledger.kept_bytes) != (queued, kept) || !is_cut_valid {
        violations.push(format!("{ledger:?} has {queued} queued, {kept} kept and {pending} pending bytes"));
    }
}
