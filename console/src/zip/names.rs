//! Turns object keys into paths that stay within their folder, and differ from each other, on Linux, macOS and Windows.
//!
//! Keys arrive sorted, so those of a folder are adjacent. To detect duplicate names, it is therefore enough to remember a hash of
//! each name in the folders above the current key. A hash collision, or a key that is out of order, only adds a needless number
//! to a name.

use std::collections::BTreeSet;

use cairn_admin_api::format::shell::is_hidden;
use unicode_normalization::UnicodeNormalization as _;

/// The limit of common filesystems.
const NAME_BYTES_MAX: usize = 255;

/// The longest file extension that is preserved when a name is shortened or numbered.
const EXTENSION_BYTES_MAX: usize = 16;

/// Characters that Windows forbids in names, or turns into a slash or a backslash when it converts to a legacy code page.
const FORBIDDEN: &str = "<>:\"\\|?*\u{2044}\u{2215}\u{2216}\u{FF0F}\u{FF3C}";

/// After this many hashes, a folder moves them from its B-tree to a sorted array, which takes a third of the memory.
const RUN_HASHES: usize = 16 * 1024;
const TREE_BYTES_PER_HASH: usize = 24;

#[derive(Debug, Default)]
struct Folder {
    /// `segment` is the folder's name in object keys, and `name` is its name in the archive's paths.
    segment: String,
    name: String,
    recent: BTreeSet<u64>,
    runs: Vec<Box<[u64]>>,
    /// The counter for the suffixes of colliding names. All names in the folder share it, so no number is tried twice.
    collisions: u64,
}

impl Folder {
    /// Turns a segment of a key into a safe name that is unique in this folder, and marks that name as taken.
    fn claim(&mut self, segment: &str) -> String {
        let safe = sanitize(segment);
        // The suffix keeps a shortened name from ending with a dot or a space.
        let mut name = if safe.len() > NAME_BYTES_MAX { with_suffix(&safe, "_") } else { safe.clone() };
        while !self.insert(folded_hash(&name)) {
            self.collisions += 1;
            name = with_suffix(&safe, &format!(" ({})", self.collisions + 1));
        }
        name
    }

    fn insert(&mut self, hash: u64) -> bool {
        if self.recent.len() == RUN_HASHES {
            self.runs.push(std::mem::take(&mut self.recent).into_iter().collect());
        }
        self.runs.iter().all(|run| run.binary_search(&hash).is_err()) && self.recent.insert(hash)
    }

    fn memory_bytes(&self) -> usize {
        // Add 11, because a B-tree allocates its first node with 11 slots.
        let tree = (self.recent.len() + 11) * TREE_BYTES_PER_HASH;
        size_of::<Self>() + tree + self.runs.len() * RUN_HASHES * size_of::<u64>()
    }
}

#[derive(Debug)]
pub struct Names {
    /// The folders on the path of the latest key, beginning with the top folder.
    open: Vec<Folder>,
    peak_bytes: usize,
}

impl Names {
    /// No key will get the path `reserved`.
    pub fn reserving(reserved: &str) -> Self {
        let mut top = Folder::default();
        top.claim(reserved);
        Self { open: vec![top], peak_bytes: 0 }
    }

    /// The path of the next key. An empty object whose key ends with a slash is a folder.
    pub fn assign(&mut self, key: &str, is_empty: bool) -> String {
        let mut segments = key.split('/');
        let last = segments.next_back().unwrap_or_default();
        let mut path = String::with_capacity(key.len());
        let mut depth = 0;
        for segment in segments {
            if self.open.get(depth + 1).is_none_or(|folder| folder.segment != segment) {
                self.open.truncate(depth + 1);
                let name = self.open[depth].claim(segment);
                self.open.push(Folder { segment: segment.to_owned(), name, ..Folder::default() });
            }
            depth += 1;
            path.extend([self.open[depth].name.as_str(), "/"]);
        }
        self.open.truncate(depth + 1);
        let is_folder = is_empty && key.ends_with('/');
        if !is_folder {
            path += &self.open[depth].claim(last);
        }
        self.peak_bytes = self.peak_bytes.max(self.open.iter().map(Folder::memory_bytes).sum());
        path
    }

    pub fn peak_bytes(&self) -> usize {
        self.peak_bytes
    }
}

fn sanitize(segment: &str) -> String {
    let mut name = segment.replace(|character: char| is_hidden(character) || FORBIDDEN.contains(character), "_");
    // Windows removes final dots and spaces, so append `_`. This also makes `.` and `..` safe.
    if name.is_empty() || name.ends_with(['.', ' ', '\u{FF0E}']) {
        name.push('_');
    }
    // Japanese and Korean code pages turn these currency signs into backslashes, so `..¥a` could leave the folder.
    if name.split(['¥', '₩']).any(|piece| piece.trim_matches(['.', ' ']).is_empty()) {
        name = name.replace(['¥', '₩'], "_");
    }
    let stem = name.split('.').next().unwrap_or_default();
    if is_device(stem) {
        name.insert(0, '_');
    } else if is_short_name(stem) {
        name = name.replace('~', "_");
    }
    name
}

/// Whether Windows opens a device for this name, whatever its extension.
fn is_device(stem: &str) -> bool {
    let stem = stem.trim_end().to_ascii_uppercase();
    let port = stem.strip_prefix("COM").or(stem.strip_prefix("LPT"));
    ["CON", "PRN", "AUX", "NUL", "CONIN$", "CONOUT$"].contains(&stem.as_str())
        || port.is_some_and(|port| port.parse::<char>().is_ok_and(char::is_numeric))
}

/// Whether Windows may have given this name, such as `PROGRA~1`, to another file as its alias.
fn is_short_name(stem: &str) -> bool {
    stem.chars().count() <= 8 && stem.rsplit_once('~').is_some_and(|(_, number)| number.parse::<u32>().is_ok())
}

/// Inserts a suffix before the extension, and shortens the name as necessary.
fn with_suffix(name: &str, suffix: &str) -> String {
    let dot = name.rfind('.').filter(|dot| *dot > 0 && name.len() - dot <= EXTENSION_BYTES_MAX);
    let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
    let mut end = stem.len().min(NAME_BYTES_MAX - suffix.len() - extension.len());
    while !stem.is_char_boundary(end) {
        end -= 1;
    }
    [&stem[..end], suffix, extension].concat()
}

/// Equal for names that differ only in case, in Unicode normalization, or in the characters that HFS+ ignores.
fn folded_hash(name: &str) -> u64 {
    let folded: String = if name.is_ascii() {
        name.to_ascii_uppercase()
    } else {
        let significant = name.chars().filter(|it| !matches!(it, '\u{200C}' | '\u{200D}' | '\u{206A}'..='\u{206F}'));
        significant.nfd().flat_map(char::to_lowercase).flat_map(char::to_uppercase).nfd().collect()
    };
    u64::from_le_bytes(*blake3::hash(folded.as_bytes()).as_bytes().first_chunk().expect("a hash has 32 bytes"))
}
