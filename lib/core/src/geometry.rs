//! Erasure coding geometry: the number of data and parity chunks in a stripe, and which losses it survives.
//!
//! `k+m` is a Reed-Solomon code: any k chunks determine the rest. `k+l+g` is a local reconstruction code (LRC): the data
//! chunks form l **local groups** with one parity chunk each, and g global parity chunks cover all data.
//!
//! ```text
//! 12+2+2    position  0 1 2 3 4 5  6 7 8 9 10 11  12 13  14 15
//!           group     a a a a a a  b b b b b  b   a  b   global
//! ```
//!
//! A local group can repair one lost chunk of that group, and each global parity chunk repairs one more anywhere. The codec's
//! tests compare this rule with the rank of the generator matrix, for every geometry that [`Geometry::lrc`] accepts.

use core::cmp::Reverse;
use core::fmt;
use core::str::FromStr;

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// The maximum number of chunks in a stripe.
pub const POSITIONS_MAX: usize = 32;

/// k data and m parity chunks. In a local reconstruction code, l of the parity chunks are local.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Serialize)]
#[cbor(map)]
pub struct Geometry {
    #[n(0)]
    k: u8,
    #[n(1)]
    m: u8,
    #[n(2)]
    #[serde(skip_serializing_if = "Option::is_none")]
    l: Option<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidGeometry {
    #[error("{k}+{m} is not a geometry: at least one data chunk, and at most {POSITIONS_MAX} chunks in all")]
    ReedSolomon { k: u8, m: u8 },
    #[error("{k}+{l}+{g} is not a geometry: {rule}")]
    Lrc { k: u8, l: u8, g: u8, rule: &'static str },
}

impl Geometry {
    /// A Reed-Solomon code. At least one data chunk, at most [`POSITIONS_MAX`] in all.
    pub const fn new(k: u8, m: u8) -> Result<Self, InvalidGeometry> {
        if k == 0 || k as usize + m as usize > POSITIONS_MAX {
            return Err(InvalidGeometry::ReedSolomon { k, m });
        }
        Ok(Self { k, m, l: None })
    }

    /// A local reconstruction code with k data, l local parity and g global parity chunks.
    pub const fn lrc(k: u8, l: u8, g: u8) -> Result<Self, InvalidGeometry> {
        let rule = if k as usize + l as usize + g as usize > POSITIONS_MAX {
            "a stripe has at most 32 chunks"
        } else if l < 2 || l > 4 {
            "k+l+g needs 2 to 4 local groups"
        } else if !k.is_multiple_of(l) || k / l < 2 {
            "the k data chunks of k+l+g must divide into l equal groups of at least 2"
        } else if g == 0 || g > 3 {
            "k+l+g needs 1 to 3 global parity chunks"
        } else if g == 3 && k > 16 {
            "3 global parity chunks allow at most 16 data chunks"
        } else {
            return Ok(Self { k, m: l + g, l: Some(l) });
        };
        Err(InvalidGeometry::Lrc { k, l, g, rule })
    }

    /// From the stored form: m counts all parity chunks, and l is 0 for a Reed-Solomon code.
    pub const fn from_parts(k: u8, m: u8, l: u8) -> Result<Self, InvalidGeometry> {
        if l == 0 { Self::new(k, m) } else { Self::lrc(k, l, m.saturating_sub(l)) }
    }

    const fn from_const(k: u8, m: u8) -> Self {
        assert!(k > 0 && k as usize + m as usize <= POSITIONS_MAX);
        Self { k, m, l: None }
    }

    /// The number of data chunks.
    pub const fn k(self) -> usize {
        self.k as usize
    }

    /// The number of parity chunks, local and global. For the number of losses survived, see [`Self::tolerance`].
    pub const fn parity(self) -> usize {
        self.m as usize
    }

    /// The number of local groups, which is 0 for a Reed-Solomon code.
    pub const fn local_groups(self) -> usize {
        match self.l {
            Some(l) => l as usize,
            None => 0,
        }
    }

    /// The total number of chunks.
    pub const fn positions(self) -> usize {
        self.k() + self.parity()
    }

    /// The number of losses that are survived whichever chunks they hit: m of k+m, and g+1 of k+l+g.
    pub const fn tolerance(self) -> usize {
        self.parity() - self.local_groups().saturating_sub(1)
    }

    /// The local group of a position, or `None` for a global parity chunk and in a Reed-Solomon code.
    pub fn group_of(self, position: u8) -> Option<u8> {
        let l = self.l?;
        match position.checked_sub(self.k) {
            None => Some(position / (self.k / l)),
            Some(parity) => (parity < l).then_some(parity),
        }
    }

    /// How many more losses are certainly survived after the loss of `missing`. Negative if the stripe is unreadable.
    /// A position that is listed twice counts once.
    pub fn margin(self, missing: impl IntoIterator<Item = u8>) -> i32 {
        let (mut positions, mut groups) = (0u32, 0u32);
        for position in missing {
            positions |= 1 << position;
            groups |= self.group_of(position).map_or(0, |group| 1 << group);
        }
        // The tolerance assumes that all losses are in one group. In each further group with a loss, the local parity repairs one
        // more chunk.
        self.tolerance() as i32 - positions.count_ones() as i32 + groups.count_ones().saturating_sub(1) as i32
    }

    /// Whether all data can be recovered without the chunks at `missing`.
    pub fn is_decodable(self, missing: impl IntoIterator<Item = u8>) -> bool {
        self.margin(missing) >= 0
    }

    /// How many failure domains can be lost, whichever they are. `domains` yields the domain of each position, or `None`
    /// if its chunk is already missing.
    pub fn domains_survived<D: PartialEq>(self, domains: impl IntoIterator<Item = Option<D>>) -> usize {
        // `held` has (domain, chunk count, bitmask of groups). `missing` has the count and bitmask of the missing chunks.
        let (mut held, mut missing) = (Vec::<(D, usize, u32)>::with_capacity(self.positions()), (0, 0));
        for (position, domain) in (0..).zip(domains) {
            let group = self.group_of(position).map_or(0, |group| 1 << group);
            match domain.map(|domain| (held.iter().position(|known| known.0 == domain), domain)) {
                None => missing = (missing.0 + 1, missing.1 | group),
                Some((None, domain)) => held.push((domain, 1, group)),
                Some((Some(at), _)) => (held[at].1, held[at].2) = (held[at].1 + 1, held[at].2 | group),
            }
        }
        held.sort_unstable_by_key(|&(_, chunks, _)| Reverse(chunks));
        // Assume that chunks are lost only in the local groups in the bitmask `groups`, and in the global parity. Count the
        // domains that can then fail, taking the largest first as the worst case. The result is the minimum over all such
        // bitmasks.
        let survived_within = |groups: u32| {
            let repairable = self.parity() - self.local_groups() + groups.count_ones() as usize;
            let Some(mut spare) = repairable.checked_sub(missing.0) else { return Some(0) };
            let mut failing = held.iter().filter(|domain| domain.2 & !groups == 0);
            failing.position(|domain| spare.checked_sub(domain.1).map(|left| spare = left).is_none())
        };
        let sets = (0..1 << self.local_groups()).filter(|groups| missing.1 & !groups == 0);
        sets.filter_map(survived_within).min().unwrap_or(0)
    }

    /// The rank of a position in an order that alternates between the local groups. The loss of up to l+g chunks with consecutive
    /// ranks is always decodable, so each failure domain should get consecutive ranks.
    pub fn spread_rank(self, position: u8) -> usize {
        match self.l {
            Some(l) if position < self.k => usize::from(position % (self.k / l) * l + position / (self.k / l)),
            _ => usize::from(position),
        }
    }

    /// Chooses the chunks to read in order to compute those at `wanted`, or `None` if `available` does not suffice.
    ///
    /// If each wanted chunk is the only one that its local group lacks, the result is the other members of those groups.
    /// Otherwise it is the first k independent chunks of `available`. `available` must be in order of preference, without
    /// duplicates, and without any wanted position.
    pub fn sources(self, wanted: &[u8], available: &[u8]) -> Option<Vec<u8>> {
        let members = |set: &[u8], group| set.iter().filter(|&&at| self.group_of(at) == Some(group)).count();
        let is_complete = |set: &[u8], group| members(set, group) * self.local_groups() == self.k();
        let groups: Option<Vec<u8>> =
            wanted.iter().map(|&at| self.group_of(at).filter(|&group| is_complete(available, group))).collect();
        if let Some(groups) = groups {
            let is_member = |at: &u8| self.group_of(*at).is_some_and(|group| groups.contains(&group));
            return Some(available.iter().copied().filter(is_member).collect());
        }
        let mut chosen = Vec::with_capacity(self.k());
        for &position in available {
            // Skip a chunk if all other members of its local group are chosen. It can be computed from them, so it adds no
            // information.
            if chosen.len() < self.k() && !self.group_of(position).is_some_and(|group| is_complete(&chosen, group)) {
                chosen.push(position);
            }
        }
        (chosen.len() == self.k()).then_some(chosen)
    }

    /// The geometries from which defaults are chosen, narrowest first.
    pub(crate) const STANDARD: [Self; 7] = [
        Self::from_const(1, 0),
        Self::from_const(1, 1),
        Self::from_const(2, 1),
        Self::from_const(2, 2),
        Self::from_const(4, 2),
        Self::from_const(6, 3),
        Self::from_const(8, 4),
    ];

    /// The default for a single machine with this many drives. For a cluster, see [`crate::ClusterShape::default_scheme`].
    pub const fn standard_for(drives: usize) -> Self {
        let mut index = Self::STANDARD.len() - 1;
        while index > 0 && Self::STANDARD[index].positions() > drives {
            index -= 1;
        }
        Self::STANDARD[index]
    }

    /// Reduces k to fit the available drives, wherever they are. To choose the geometry of a stripe, use
    /// [`crate::ClusterShape::fit`], which also considers their nodes and zones.
    ///
    /// The tolerance is never reduced (invariant 9): if not even one data chunk fits,
    /// returns `None` and the write must be rejected. An LRC first gets smaller local groups. If those would be too small, it
    /// becomes a Reed-Solomon code of the same tolerance. Its k is then kept below that of the narrowest LRC, so that repair sees
    /// a narrow stripe and widens it later.
    pub const fn narrowed_to(self, available_drives: usize) -> Option<Self> {
        if available_drives >= self.positions() {
            return Some(self);
        }
        let mut k_max = self.k;
        if let Some(l) = self.l {
            let k = available_drives.saturating_sub(self.parity()) as u8 / l * l;
            if let Ok(narrower) = Self::from_parts(k, self.m, l) {
                return Some(narrower);
            }
            k_max = 2 * l - 1;
        }
        if available_drives <= self.tolerance() {
            return None;
        }
        let k = (available_drives - self.tolerance()) as u8;
        Some(Self::from_const(if k < k_max { k } else { k_max }, self.tolerance() as u8))
    }
}

impl fmt::Display for Geometry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.l {
            None => write!(f, "{}+{}", self.k, self.m),
            Some(l) => write!(f, "{}+{l}+{}", self.k, self.m - l),
        }
    }
}

impl fmt::Debug for Geometry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Geometry {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let numbers: Result<Vec<u8>, _> = text.split('+').map(str::parse).collect();
        match numbers.as_deref() {
            Ok(&[k, m]) => Self::new(k, m).map_err(|error| error.to_string()),
            Ok(&[k, l, g]) => Self::lrc(k, l, g).map_err(|error| error.to_string()),
            _ => Err(format!("{text:?} is not a geometry such as 4+2 or 12+2+2")),
        }
    }
}

#[derive(Decode, Deserialize)]
#[cbor(map)]
struct Unchecked {
    #[n(0)]
    k: u8,
    #[n(1)]
    m: u8,
    #[n(2)]
    l: Option<u8>,
}

impl<'b, C> Decode<'b, C> for Geometry {
    fn decode(d: &mut minicbor::Decoder<'b>, ctx: &mut C) -> Result<Self, minicbor::decode::Error> {
        let Unchecked { k, m, l } = Unchecked::decode(d, ctx)?;
        Self::from_parts(k, m, l.unwrap_or(0)).map_err(minicbor::decode::Error::custom)
    }
}

impl<'de> Deserialize<'de> for Geometry {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Unchecked { k, m, l } = Unchecked::deserialize(deserializer)?;
        Self::from_parts(k, m, l.unwrap_or(0)).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entropy::{Entropy, SeededEntropy};

    #[test]
    fn fit_reduces_k_but_never_m() {
        let standard = Geometry::standard_for(6);
        assert_eq!(standard.to_string(), "4+2");
        for (available_drives, fits) in [(7, "4+2"), (6, "4+2"), (5, "3+2"), (4, "2+2"), (3, "1+2")] {
            assert_eq!(standard.narrowed_to(available_drives).unwrap().to_string(), fits);
        }
        assert_eq!(standard.narrowed_to(2), None);
    }

    fn lrc() -> Geometry {
        "12+2+2".parse().unwrap()
    }

    #[test]
    fn fit_shrinks_local_groups_and_keeps_the_tolerance() {
        for (drives, fits) in [(16, "12+2+2"), (15, "10+2+2"), (14, "10+2+2"), (8, "4+2+2"), (7, "3+3"), (4, "1+3")] {
            assert_eq!(lrc().narrowed_to(drives).unwrap().to_string(), fits);
        }
        assert_eq!(lrc().narrowed_to(3), None);
    }

    #[test]
    fn margin_and_domains_survived_match_exhaustive_search() {
        let entropy = SeededEntropy::new(87);
        for geometry in
            ["4+2", "4+2+1", "6+2+2", "6+3+2", "12+2+2", "8+4+3"].map(|text| text.parse::<Geometry>().unwrap())
        {
            let all = || 0..geometry.positions() as u8;
            for _ in 0..300 {
                let count = 2 + entropy.next_u64() % 7;
                let domain = |_| Some(entropy.next_u64() % (count * 8)).filter(|&n| n >= count).map(|n| n % count);
                let domains: Vec<Option<u64>> = all().map(domain).collect();
                let is_lost =
                    |at: &u8, failed: u32| domains[usize::from(*at)].is_none_or(|domain| failed >> domain & 1 == 1);
                let fatal =
                    (0..1 << count).filter(|&failed| !geometry.is_decodable(all().filter(|at| is_lost(at, failed))));
                let survived = fatal.map(u32::count_ones).min().unwrap().saturating_sub(1) as usize;
                assert_eq!(geometry.domains_survived(domains.clone()), survived, "{geometry} on {domains:?}");
                let chunks = geometry.domains_survived(all().map(|at| domains[usize::from(at)].map(|_| at)));
                assert_eq!(geometry.margin(all().filter(|at| is_lost(at, 0))).max(0) as usize, chunks, "{domains:?}");
            }
        }
    }

    #[test]
    fn local_groups_are_an_additional_field() {
        let plain = Geometry::new(12, 4).unwrap();
        for (geometry, bytes) in [(plain, &[0xA2, 0, 12, 1, 4][..]), (lrc(), &[0xA3, 0, 12, 1, 4, 2, 2])] {
            assert_eq!(minicbor::to_vec(geometry).unwrap(), bytes);
            assert_eq!(minicbor::decode::<Geometry>(bytes).unwrap(), geometry);
        }
        assert!(minicbor::decode::<Geometry>(&[0xA3, 0, 12, 1, 1, 2, 2]).is_err(), "more groups than parity chunks");
    }

    #[test]
    fn standard_geometry_fits_drive_count() {
        for drives in 1..100 {
            assert!(Geometry::standard_for(drives).positions() <= drives);
        }
    }

    #[test]
    fn invalid_geometry_is_rejected() {
        assert!(Geometry::new(0, 2).is_err());
        assert!(Geometry::new(30, 3).is_err());
        assert!("4-2".parse::<Geometry>().is_err());
        for (text, reason) in [
            ("12+1+2", "2 to 4 local groups"),
            ("13+2+2", "equal groups"),
            ("2+2+2", "of at least 2"),
            ("12+2+0", "1 to 3 global"),
            ("20+2+3", "at most 16 data"),
            ("30+2+255", "at most 32"),
            ("12+2+2+2", "such as"),
        ] {
            assert!(text.parse::<Geometry>().unwrap_err().contains(reason), "{text}");
        }
        let hostile = minicbor::to_vec(std::collections::BTreeMap::from([(0u8, 0u8), (1, 2)])).unwrap();
        assert!(minicbor::decode::<Geometry>(&hostile).is_err());
    }
}
