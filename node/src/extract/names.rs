//! The path of the file for an object. Pure. `docs/reference/extract.md` states these rules for users.
//!
//! Every name that Cairn adds or changes contains [`MARKER`], and no unchanged name does. Different objects therefore get different
//! paths, and each path can be turned back into its key.

use cairn_admin_api::api::history::moment_at;
use cairn_core::{VersionId, WallTime};

const MARKER: &str = ".cairn-";

/// The limit of the common filesystems.
const NAME_BYTES_MAX: usize = 255;

/// A longer name is cut into pieces of this size, which leaves room for their suffix.
const PIECE_BYTES: usize = 200;

/// What distinguishes a file from the other files and folders of the same key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Variant {
    Current,
    /// The current object, if its key is also the name of a folder.
    BesideFolder,
    Older(WallTime, VersionId),
}

/// The names of the directories and of the file, from the output directory down.
pub fn file_path(bucket: &str, key: &str, variant: Variant) -> Vec<String> {
    path_with_suffix(bucket, key, variant, "")
}

pub fn metadata_path(bucket: &str, key: &str, variant: Variant) -> Vec<String> {
    path_with_suffix(bucket, key, variant, ".cairn-metadata.json")
}

/// The directories for a key without its final slash.
pub fn folder_path(bucket: &str, folder: &str) -> Vec<String> {
    std::iter::once(bucket).chain(folder.split('/')).flat_map(|name| cut(escape(name))).collect()
}

fn path_with_suffix(bucket: &str, key: &str, variant: Variant, suffix: &str) -> Vec<String> {
    let (mut path, name) = match key.rsplit_once('/') {
        Some((folder, name)) => (folder_path(bucket, folder), name),
        None => (vec![escape(bucket)], key),
    };
    let mut name = escape(name);
    match variant {
        Variant::Current => {}
        Variant::BesideFolder => name += ".cairn-file",
        // Keep the extension at the end, so that the file opens in the same program.
        Variant::Older(modified, VersionId { index, ordinal }) => {
            let version = format!(".cairn-version-{}-{}-{ordinal}", moment_at(modified), index.0);
            name.insert_str(name.rfind('.').unwrap_or(name.len()), &version);
        }
    }
    path.extend(cut(name + suffix));
    path
}

fn escape(name: &str) -> String {
    // Ignore case, as some filesystems do.
    let is_usable = !["", ".", ".."].contains(&name) && !name.contains('\0') && !name.to_lowercase().contains(MARKER);
    if is_usable {
        return name.to_owned();
    }
    name.replace('%', "%25").replace('.', "%2E").replace('\0', "%00") + ".cairn-escaped"
}

/// Turns the beginning of a name that is too long into directories.
fn cut(mut name: String) -> Vec<String> {
    if name.len() <= NAME_BYTES_MAX {
        return vec![name];
    }
    // Cut from the end, so that the last piece is long, and so cannot be `.` or `..`.
    let mut pieces = Vec::new();
    while !name.is_empty() {
        let piece = name.split_off(name.ceil_char_boundary(name.len().saturating_sub(PIECE_BYTES)));
        pieces.push(if pieces.is_empty() { piece } else { piece + ".cairn-continued" });
    }
    pieces.reverse();
    pieces
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use cairn_core::LogIndex;

    use super::*;

    const OLDER: Variant = Variant::Older(WallTime(1000), VersionId { index: LogIndex(7), ordinal: 2 });

    /// The rules of the reference page, backwards.
    fn key_of(path: &[String]) -> String {
        let joined = path[1..].join("/").replace(".cairn-continued/", "");
        let name_of = |name: &str| {
            let mut name = name.strip_suffix(".cairn-metadata.json").unwrap_or(name).replace(".cairn-file", "");
            if let Some(start) = name.find(".cairn-version-") {
                let end = name[start + 1..].find('.').map_or(name.len(), |at| start + 1 + at);
                name.replace_range(start..end, "");
            }
            match name.strip_suffix(".cairn-escaped") {
                Some(escaped) => percent_encoding::percent_decode_str(escaped).decode_utf8().unwrap().into_owned(),
                None => name,
            }
        };
        joined.split('/').map(name_of).collect::<Vec<_>>().join("/")
    }

    #[test]
    fn only_names_that_a_filesystem_cannot_take_are_changed() {
        for (key, variant, path) in [
            ("a b/50% é.txt", Variant::Current, "b/a b/50% é.txt"),
            ("../x", Variant::Current, "b/%2E%2E.cairn-escaped/x"),
            ("/etc/passwd", Variant::Current, "b/.cairn-escaped/etc/passwd"),
            ("a", Variant::BesideFolder, "b/a.cairn-file"),
            ("a.CAIRN-file", Variant::Current, "b/a%2ECAIRN-file.cairn-escaped"),
            ("a.pdf", OLDER, "b/a.cairn-version-19700101t000001z-7-2.pdf"),
        ] {
            assert_eq!(file_path("b", key, variant).join("/"), path);
        }
    }

    #[test]
    fn every_path_is_valid_unique_and_reversible() {
        let (long, wide, dots) = ("x".repeat(255), "é".repeat(200), format!("{}..", "y".repeat(400)));
        let names =
            ["", ".", "..", "a", "a.", ".a", "%2E", "\0", "a.cairn-file", ".cairn-escaped", &long, &wide, &dots];
        let keys =
            names.iter().flat_map(|a| names.iter().map(move |b| format!("{a}/{b}"))).chain(names.map(String::from));
        let mut seen = BTreeSet::new();
        for key in keys {
            for variant in [Variant::Current, Variant::BesideFolder, OLDER] {
                for path in [file_path("b", &key, variant), metadata_path("b", &key, variant)] {
                    let is_valid = |name: &String| {
                        (1..=NAME_BYTES_MAX).contains(&name.len())
                            && name != "."
                            && name != ".."
                            && !name.contains(['/', '\0'])
                    };
                    assert!(path.iter().all(is_valid), "{path:?}");
                    assert_eq!(key_of(&path), key);
                    assert!(seen.insert(path), "{key:?}");
                }
            }
        }
    }
}
