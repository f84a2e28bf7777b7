//! Decides which versions of a key exist, from the records of the drives of one erasure set.

use std::collections::BTreeMap;

use crate::drive::Lookup;
use crate::xl_meta::{Content, Id, Record};

/// The records of one write, each with the position of its drive. There is at least one.
#[derive(Debug)]
pub(crate) struct Copies<'a>(pub Vec<(usize, &'a Record)>);

#[derive(Debug, Default)]
pub(crate) struct Decision<'a> {
    pub versions: Vec<Copies<'a>>,
    /// Records that MinIO does not serve: writes that never reached a quorum, and outdated records on drives that missed an
    /// update.
    pub leftovers: Vec<Copies<'a>>,
}

impl<'a> Copies<'a> {
    /// Returns the first record with the most common metadata. The drives can disagree, because tags and locks change in place.
    pub fn record(&self) -> &'a Record {
        let votes = |record: &Record| self.0.iter().filter(|(_, other)| other.metadata == record.metadata).count();
        let (_, first) = self.0[0];
        if 2 * votes(first) >= self.0.len() {
            return first;
        }
        self.0.iter().rev().map(|(_, record)| *record).max_by_key(|record| votes(record)).unwrap_or(first)
    }

    /// The number of copies that MinIO requires to serve the version.
    pub fn required(&self, drives: usize) -> usize {
        match &self.0[0].1.content {
            Content::Object { geometry, parts, .. } if parts.iter().any(|part| part.size > 0) => {
                geometry.data.max(drives.div_ceil(2))
            }
            _ => drives.div_ceil(2),
        }
    }
}

/// Returns `None` if a version has lost its quorum, or if the drives without a definite result could change the decision. The
/// caller has checked that at most half of the drives lack a result, so they cannot hide an acknowledged write completely.
pub(crate) fn decide(lookups: &[Lookup<Vec<Record>>]) -> Option<Decision<'_>> {
    let drives = lookups.len();
    let half = drives.div_ceil(2);
    let damaged = lookups.iter().filter(|it| matches!(it, Lookup::Damaged(_))).count();
    let unknown = damaged + lookups.iter().filter(|it| matches!(it, Lookup::Offline)).count();
    let mut by_id = BTreeMap::<Id, Vec<Copies<'_>>>::new();
    for (position, lookup) in lookups.iter().enumerate() {
        for record in lookup.found().into_iter().flatten() {
            let writes = by_id.entry(record.id).or_default();
            let is_same = |other: &Record| other.modified_ns == record.modified_ns && other.content == record.content;
            match writes.iter_mut().find(|copies| is_same(copies.0[0].1)) {
                Some(copies) => copies.0.push((position, record)),
                None => writes.push(Copies(vec![(position, record)])),
            }
        }
    }
    let mut decision = Decision::default();
    for mut writes in by_id.into_values() {
        writes.sort_by_key(|copies| std::cmp::Reverse(copies.0[0].1.modified_ns));
        let holders: usize = writes.iter().map(|copies| copies.0.len()).sum();
        match writes.iter().position(|copies| copies.0.len() + unknown >= copies.required(drives)) {
            Some(newest) if writes[newest].0.len() >= writes[newest].required(drives) => {
                decision.versions.push(writes.remove(newest));
            }
            None if 2 * holders <= drives => {}
            _ => return None,
        }
        decision.leftovers.append(&mut writes);
    }
    // Do not report the key as absent if half of the drives gave no result and one of them has a damaged `xl.meta`. Unlike a
    // missing drive, a damaged file shows that the key was written.
    (!decision.versions.is_empty() || damaged == 0 || unknown < half).then_some(decision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::StoredPart;
    use crate::xl_meta::Geometry;

    /// Each word is a drive: `-` lacks the key, `?` is missing, and `!` is damaged. A digit is the null version of that time, a
    /// small letter is an object with an id, and a capital is a delete marker.
    fn served(data: usize, drives: &str) -> Option<String> {
        let object = Content::Object {
            directory: Id::default(),
            geometry: Geometry {
                data,
                parity: drives.split(' ').count() - data,
                block_bytes: 1,
                distribution: [0; 16],
            },
            parts: vec![StoredPart { number: 1, size: 1, original_size: None }],
        };
        let record = |name: u8| Record {
            id: Id([if name.is_ascii_digit() { 0 } else { name }; 16]),
            modified_ns: name.into(),
            content: if name.is_ascii_uppercase() { Content::DeleteMarker } else { object.clone() },
            ..Record::default()
        };
        let lookups = Vec::from_iter(drives.split(' ').map(|drive| match drive {
            "-" => Lookup::Absent,
            "?" => Lookup::Offline,
            "!" => Lookup::Damaged(String::new()),
            names => Lookup::Found(names.bytes().map(record).collect()),
        }));
        Some(decide(&lookups)?.versions.iter().map(|it| it.record().modified_ns as u8 as char).collect())
    }

    #[test]
    fn newest_write_with_a_quorum_is_served() {
        for (drives, expected) in
            [("1 1 2 2", "2"), ("1 1 1 2", "1"), ("2 2 1 ?", "2"), ("ab a a a", "a"), ("ab ab ! ?", "ab")]
        {
            assert_eq!(served(2, drives).as_deref(), Some(expected), "{drives}");
        }
    }

    #[test]
    fn delete_marker_needs_only_half_of_the_drives() {
        assert_eq!(served(3, "Dab Dab a a").unwrap(), "Da");
    }

    #[test]
    fn key_is_absent_if_no_write_can_have_been_acknowledged() {
        for drives in ["- - ? ?", "a - - -", "! - - -", "1 2 - -"] {
            assert_eq!(served(2, drives).as_deref(), Some(""), "{drives}");
        }
    }

    #[test]
    fn doubt_yields_neither_absence_nor_an_older_version() {
        for drives in ["a - - ?", "ab a a !", "Da a ? ?", "1 1 2 ?", "! ? - -", "1 2 3 -"] {
            assert_eq!(served(2, drives), None, "{drives}");
        }
        assert_eq!(served(3, "a a ? ?"), None);
    }

    #[test]
    fn metadata_of_the_majority_is_used() {
        let record = |hold: &str| Record {
            metadata: crate::version::Metadata::new([Some(("hold", hold.as_bytes()))].into_iter()).unwrap(),
            ..Record::default()
        };
        let records = ["OFF", "ON", "ON", "ON"].map(record);
        assert_eq!(Copies(records.iter().enumerate().collect()).record().metadata.get("hold"), Some("ON"));
    }
}
