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

/// Both lists begin with the newest version. `None` if `wanted` has an id twice.
pub fn steps(key: &ObjectKey, local: &[(VersionId, SentVersion)], wanted: Vec<SentVersion>) -> Option<Vec<RoundStep>> {
    let id_of = |version: &SentVersion| version.id.as_ref().map(|id| id.as_str().to_owned());
    let mut unmatched: BTreeMap<_, _> =
        local.iter().map(|(position, version)| (id_of(version), (*position, version))).collect();
    let (mut steps, mut seen) = (Vec::new(), BTreeSet::new());
    let (mut highest_kept, mut has_put) = (None, false);
    for version in wanted.into_iter().rev() {
        if !seen.insert(id_of(&version)) {
            return None;
        }
        match unmatched.remove(&id_of(&version)) {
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
    use cairn_state_machine::rows::foreign_id::ForeignId;

    use super::*;

    /// Each letter is a delete marker with that id, oldest first. A capital letter has another date.
    fn plan(local: &str, wanted: &str) -> Option<String> {
        let version = |letter: char| SentVersion {
            id: ForeignId::new(&letter.to_lowercase().to_string()).ok(),
            modified: WallTime(letter.into()),
            writer: None,
            object: None,
        };
        let position = |at: usize| VersionId { index: LogIndex(at as u64), ordinal: 0 };
        let local = Vec::from_iter(local.char_indices().rev().map(|(at, letter)| (position(at), version(letter))));
        let describe = |step| match step {
            RoundStep::Put(_, None, it) => format!("put {}", it.id.unwrap().as_str()),
            RoundStep::Put(_, Some(at), _) => format!("replace {}", at.index),
            RoundStep::Remove(_, at) => format!("remove {}", at.index),
            other => panic!("{other:?}"),
        };
        let steps = steps(&ObjectKey::new("key").unwrap(), &local, wanted.chars().rev().map(version).collect())?;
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
}
