//! Decides how one key's versions become those of the primary.
//!
//! | The wanted version is, going from the oldest to the newest | Step |
//! |---|---|
//! | here, above all that were kept, and nothing was put before it | none, or `Amend` |
//! | absent, different or out of order, or something was put before it | `Put`, which replaces a version with its id |
//! | (a version that is here has no wanted one with its id) | `Remove` |

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::{ObjectKey, VersionId};
use cairn_state_machine::operation::{RoundStep, SentVersion};
use cairn_state_machine::rows::foreign_id::ForeignId;

/// The id of a version. The null version has none.
pub fn id_of(version: &SentVersion) -> Option<&str> {
    version.id.as_ref().map(ForeignId::as_str)
}

/// The wanted ids that no version in `local` has. Each is returned once, because the caller reads a row for each, and a forged
/// response can repeat an id a million times.
pub fn missing_ids<'w>(local: &[(VersionId, SentVersion)], wanted: &'w [SentVersion]) -> BTreeSet<Option<&'w str>> {
    let present: BTreeSet<_> = local.iter().map(|(_, version)| id_of(version)).collect();
    wanted.iter().map(id_of).filter(|id| !present.contains(id)).collect()
}

/// Both lists begin with the newest version. `None` if `wanted` has an id twice.
pub fn steps(key: &ObjectKey, local: &[(VersionId, SentVersion)], wanted: Vec<SentVersion>) -> Option<Vec<RoundStep>> {
    let owned_id = |version: &SentVersion| id_of(version).map(str::to_owned);
    let mut unmatched: BTreeMap<_, _> =
        local.iter().map(|(position, version)| (owned_id(version), (*position, version))).collect();
    let (mut steps, mut seen) = (Vec::new(), BTreeSet::new());
    let (mut highest_kept, mut has_put) = (None, false);
    for version in wanted.into_iter().rev() {
        if !seen.insert(owned_id(&version)) {
            return None;
        }
        match unmatched.remove(&owned_id(&version)) {
            Some((position, own)) if !has_put && Some(position) > highest_kept && own.is_same(&version) => {
                highest_kept = Some(position);
                if own.amendable() != version.amendable() {
                    steps.push(RoundStep::Amend(key.clone(), position, version));
                }
            }
            own => {
                has_put = true;
                steps.push(RoundStep::Put(key.clone(), own.map(|(position, _)| position), version));
            }
        }
    }
    steps.extend(unmatched.into_values().map(|(position, _)| RoundStep::Remove(key.clone(), position)));
    Some(steps)
}

#[cfg(test)]
mod tests {
    use cairn_core::{LogIndex, WallTime};

    use super::*;

    /// Each letter is a delete marker with that id, oldest first. A capital letter has another date.
    fn versions(letters: &str) -> Vec<(VersionId, SentVersion)> {
        let version = |letter: char| SentVersion {
            id: ForeignId::new(&letter.to_lowercase().to_string()).ok(),
            modified: WallTime(letter.into()),
            writer: None,
            object: None,
        };
        let position = |at: usize| VersionId { index: LogIndex(at as u64), ordinal: 0 };
        letters.char_indices().rev().map(|(at, letter)| (position(at), version(letter))).collect()
    }

    fn sent(letters: &str) -> Vec<SentVersion> {
        versions(letters).into_iter().map(|(_, version)| version).collect()
    }

    fn plan(local: &str, wanted: &str) -> Option<String> {
        let describe = |step| match step {
            RoundStep::Put(_, None, it) => format!("put {}", it.id.unwrap().as_str()),
            RoundStep::Put(_, Some(at), _) => format!("replace {}", at.index),
            RoundStep::Remove(_, at) => format!("remove {}", at.index),
            other => panic!("{other:?}"),
        };
        let steps = steps(&ObjectKey::new("key").unwrap(), &versions(local), sent(wanted))?;
        Some(Vec::from_iter(steps.into_iter().map(describe)).join(", "))
    }

    #[test]
    fn steps_restore_the_versions_and_their_order() {
        for (local, wanted, expected) in [
            ("abc", "abc", Some("")),
            ("a", "abc", Some("put b, put c")),
            ("abc", "b", Some("remove 0, remove 2")),
            ("ac", "abc", Some("put b, replace 1")),
            ("abc", "bac", Some("replace 0, replace 2")),
            ("abc", "aBc", Some("replace 1, replace 2")),
            ("a", "aba", None),
        ] {
            assert_eq!(plan(local, wanted).as_deref(), expected, "from {local} to {wanted}");
        }
    }

    #[test]
    fn only_missing_ids_are_looked_up_and_each_only_once() {
        for (local, wanted, expected) in [("abc", "abc", ""), ("bc", "bca", "a"), ("b", "baaacaaa", "ac")] {
            let missing: String = missing_ids(&versions(local), &sent(wanted)).into_iter().flatten().collect();
            assert_eq!(missing, expected, "from {local} to {wanted}");
        }
    }
}
