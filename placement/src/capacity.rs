//! Estimates how many bytes of objects still fit, by placing large imaginary stripes on the real ring until a write would be refused.
//!
//! ```text
//! free   300   600  1400      2+1 until the first drive is full    600 usable
//!          0   300  1100      then 1+1 on the other two            300 usable
//!          0     0   800      one drive cannot hold a stripe       800 stranded
//! ```

use std::collections::BTreeMap;

use cairn_core::{DriveId, Geometry, Ring, SessionId, StripeId, WriteId};

/// The free space is divided into about this many chunks, which keeps the sampling error to a few percent.
const CHUNKS_MIN: u64 = 2048;
const CHUNKS_PER_DRIVE_MIN: u64 = 16;

/// The free space of a drive that accepts writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DriveSpace {
    /// Identifies the drive's filesystem: one of its drives is chosen, and all drives on it carry that drive's id.
    pub filesystem: DriveId,
    /// What is available for chunks, without the reserves.
    pub free_bytes: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UsableCapacity {
    /// The size of the objects that fit.
    pub usable_bytes: u64,
    /// The free space that cannot be used, because it is on too few drives, nodes or zones for a stripe.
    pub stranded_bytes: u64,
    /// The free space now, with each filesystem counted once.
    pub free_bytes: u64,
}

/// The geometry of a write when only these drives have room, or `None` if the write is refused.
type GeometryOn<'a> = &'a dyn Fn(&BTreeMap<DriveId, DriveSpace>) -> Option<Geometry>;

pub(crate) fn estimate(
    ring: &Ring,
    tolerance: usize,
    geometry_on: GeometryOn<'_>,
    mut drives: BTreeMap<DriveId, DriveSpace>,
) -> UsableCapacity {
    let mut free = BTreeMap::<DriveId, u64>::new();
    for space in drives.values() {
        let least = free.entry(space.filesystem).or_insert(u64::MAX);
        *least = space.free_bytes.min(*least);
    }
    let free_bytes = total(free.values().copied());
    free.retain(|_, bytes| *bytes > 0);
    drives.retain(|_, space| free.contains_key(&space.filesystem));
    let step = chunk_bytes_max(tolerance, &drives, &free);
    let mut usable_bytes = 0u64;
    let mut counter = 0;
    let mut written = geometry_on(&drives);
    while let Some(geometry) = written {
        counter += 1;
        let stripe = StripeId(WriteId { session: SessionId(0), counter });
        // Placement fails only if it needs a drive of weight 0, which is not on the ring. A real write would fail too.
        let Ok(chosen) = ring.place(stripe, geometry, &|drive| drives.contains_key(&drive)) else { break };
        let chunks = count_by_filesystem(chosen.iter().map(|drive| &drives[drive]));
        // If every stripe uses the same drives or the same filesystem, simulate one huge stripe that fills a filesystem.
        let limit = if chosen.len() == drives.len() || free.len() == 1 { u64::MAX } else { step };
        let chunk_bytes = chunks.iter().map(|(filesystem, count)| free[filesystem] / count).fold(limit, u64::min);
        usable_bytes = usable_bytes.saturating_add(chunk_bytes.saturating_mul(geometry.k() as u64));
        for (filesystem, count) in chunks {
            let left = free[&filesystem] - chunk_bytes * count;
            if left < count {
                free.remove(&filesystem);
                drives.retain(|_, space| space.filesystem != filesystem);
                written = geometry_on(&drives);
            } else {
                free.insert(filesystem, left);
            }
        }
    }
    UsableCapacity { usable_bytes, stranded_bytes: total(free.into_values()), free_bytes }
}

/// The chunk size for the simulated writes: a small fraction of the free space. Every stripe needs a chunk outside the
/// `tolerance` largest drives, so those are counted as no larger than the next largest drive. Otherwise a few huge drives would
/// make the chunks too coarse for the small ones.
fn chunk_bytes_max(tolerance: usize, drives: &BTreeMap<DriveId, DriveSpace>, free: &BTreeMap<DriveId, u64>) -> u64 {
    let counts = count_by_filesystem(drives.values());
    let mut shares: Vec<u64> = drives.values().map(|it| free[&it.filesystem] / counts[&it.filesystem]).collect();
    shares.sort_unstable();
    let cap = shares.iter().rev().nth(tolerance).copied().unwrap_or(0);
    let chunks = CHUNKS_MIN.max(CHUNKS_PER_DRIVE_MIN * drives.len() as u64);
    total(shares.into_iter().map(|share| share.min(cap))) / chunks + 1
}

fn count_by_filesystem<'a>(drives: impl Iterator<Item = &'a DriveSpace>) -> BTreeMap<DriveId, u64> {
    let mut counts = BTreeMap::new();
    for space in drives {
        *counts.entry(space.filesystem).or_default() += 1;
    }
    counts
}

fn total(sizes: impl Iterator<Item = u64>) -> u64 {
    sizes.fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use cairn_core::NodeId;
    use cairn_core::entropy::{Entropy as _, SeededEntropy};
    use cairn_core::ring::RingDrive;
    use cairn_core::units::GIB;

    use super::*;

    /// The usable and the stranded GiB of empty drives, given their sizes in GiB for each node.
    fn capacity(geometry: &str, nodes: &[&[u32]], filesystem_of: fn(u64) -> u64) -> (u64, u64) {
        let mut members = Vec::new();
        let mut drives = BTreeMap::new();
        for (sizes, node) in nodes.iter().zip(0..) {
            for &weight in *sizes {
                let drive = DriveId(members.len() as u64);
                members.push(RingDrive { drive, node: NodeId(node), zone: String::new(), weight });
                let filesystem = DriveId(filesystem_of(drive.0));
                drives.insert(drive, DriveSpace { filesystem, free_bytes: u64::from(weight) * GIB });
            }
        }
        let geometry: Geometry = geometry.parse().unwrap();
        let found = estimate(&Ring::new(members), geometry.tolerance(), &|it| geometry.narrowed_to(it.len()), drives);
        (found.usable_bytes / GIB, found.stranded_bytes / GIB)
    }

    #[test]
    fn stripes_become_narrower_until_the_parity_does_not_fit() {
        let with = |geometry| capacity(geometry, &[&[300, 600, 1400]], |drive| drive);
        assert_eq!(["1+0", "2+1", "4+2", "1+3"].map(with), [(2300, 0), (900, 800), (300, 1400), (0, 2300)]);
    }

    #[test]
    fn filesystem_counts_once() {
        assert_eq!(capacity("4+2", &[&[600; 8]], |_| 0), (400, 0));
        assert_eq!(capacity("2+1", &[&[600; 3]], |drive| drive / 2), (600, 300));
    }

    #[test]
    fn ring_and_failure_domains_decide_which_drives_fill_first() {
        assert_eq!(capacity("1+1", &[&[600, 600], &[1200]], |drive| drive), (1200, 0));
        // On one node, a sixth of the stripes is on the two small drives: 1200 / (7 / 6) is 1029.
        let (usable, _) = capacity("1+1", &[&[600, 600, 1200]], |drive| drive);
        assert!(usable.abs_diff(1029) < 40, "{usable}");
    }

    /// An upper bound on the data that any placement can store, for nodes with this many drives of this size.
    fn optimum(geometry: Geometry, nodes: &[(u64, u64)]) -> u64 {
        let parity = geometry.parity() as u64;
        // If all stripes together put `height` on a drive that has a chunk of each, a node can hold `parity` times as much.
        let data = |height: u64| {
            let held: u64 = nodes.iter().map(|&(drives, size)| (drives * size.min(height)).min(parity * height)).sum();
            held.min(geometry.positions() as u64 * height).saturating_sub(parity * height)
        };
        (1..nodes.iter().map(|(drives, size)| drives * size).sum()).map(data).max().unwrap()
    }

    #[test]
    fn unequal_nodes_store_nearly_as_much_as_the_default_profile_allows() {
        let random = SeededEntropy::new(134);
        let pick = |choices: &[u64]| choices[random.next_u64() as usize % choices.len()];
        let node = |_| (pick(&[1, 1, 2, 2, 3, 4, 6, 12]), pick(&[100, 100, 200, 400, 800]));
        let drawn = (0..40).map(|_| Vec::from_iter((0..pick(&[3, 4, 5, 6, 8])).map(node)));
        for nodes in drawn.chain([vec![(4, 100), (1, 100), (1, 100), (1, 100)]]) {
            let mut members = Vec::new();
            let mut space = BTreeMap::new();
            for (&(drives, size), node) in nodes.iter().zip(0..) {
                for _ in 0..drives {
                    let drive = DriveId(members.len() as u64);
                    members.push(RingDrive { drive, node: NodeId(node), zone: String::new(), weight: size as u32 });
                    space.insert(drive, DriveSpace { filesystem: drive, free_bytes: size * GIB });
                }
            }
            let ring = Ring::new(members);
            let scheme = ring.shape(&|_| true).default_scheme();
            let written = |with_room: &BTreeMap<DriveId, DriveSpace>| {
                ring.shape(&|drive| with_room.contains_key(&drive)).fit(scheme).map(|it| it.geometry)
            };
            let stored = estimate(&ring, scheme.geometry.tolerance(), &written, space).usable_bytes / GIB;
            let best = optimum(scheme.geometry, &nodes);
            assert!(stored * 100 >= best * 85, "{} on {nodes:?} stores {stored} of {best}", scheme.geometry);
        }
    }

    #[test]
    fn many_equal_drives_are_used_almost_completely() {
        let (usable, _) = capacity("8+4", &[&[1000; 12][..]; 20], |drive| drive);
        assert!((155_000..=160_000).contains(&usable), "{usable}");
    }
}
