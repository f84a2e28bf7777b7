//! The directory that a salvage writes to.
//!
//! ```text
//! objects/BUCKET/2026/photo~WRITE.jpg           the key 2026/photo.jpg
//! objects/BUCKET/video.mp4.part-00003~WRITE     a part of a multipart upload
//! objects/~ID/...                               a bucket whose name was lost
//! manifest.jsonl, skipped.jsonl
//! ```
//!
//! Clients choose the keys, so a file name only approximates its key, and the manifest file has the exact key. The write id makes
//! every name unique, even on a filesystem that ignores case. A `~` in a key is escaped, so no directory has the name of a file.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use cairn_admin_api::api::recovery::SalvageExtent;
use rustix::fs::OFlags;

pub const MANIFEST: &str = "manifest.jsonl";
pub const SKIPPED: &str = "skipped.jsonl";

/// The file that is being downloaded. It gets its name when it is complete.
const PARTIAL: &str = "partial";

/// The limit on an escaped path component. It leaves room for the write id and the extension within the usual 255 bytes.
const NAME_BYTES_MAX: usize = 160;
const EXTENSION_BYTES_MAX: usize = 16;

/// Once a path has reached this length, the remaining directories of the key are left out of it.
const DIRECTORIES_BYTES_MAX: usize = 512;

#[derive(Debug)]
pub struct SalvageDir {
    path: PathBuf,
    manifest: File,
    skipped: File,
}

impl SalvageDir {
    /// Opens or creates the directory. A new one is accessible only to its owner, because it receives the data of every account.
    pub fn open(path: &Path) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        if fs::read_dir(path)?.next().is_some() && !path.join(MANIFEST).try_exists()? {
            return Err(io::Error::other("it is neither empty nor the directory of an earlier salvage"));
        }
        let manifest = options().append(true).open(path.join(MANIFEST))?;
        let skipped = options().truncate(true).open(path.join(SKIPPED))?;
        Ok(Self { path: path.to_owned(), manifest, skipped })
    }

    /// Whether an earlier run has written this file.
    pub fn contains(&self, name: &Path, bytes: u64) -> io::Result<bool> {
        match fs::symlink_metadata(self.path.join(name)) {
            Ok(found) => Ok(found.is_file() && found.len() == bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub fn begin_file(&self) -> io::Result<File> {
        options().truncate(true).open(self.path.join(PARTIAL))
    }

    /// Lists the downloaded file in the manifest file, and only then renames it, so that no file is unlisted.
    pub fn commit_file(&mut self, name: &Path, record: &serde_json::Value) -> io::Result<()> {
        let mut dir = self.path.clone();
        for component in name.parent().into_iter().flatten() {
            dir.push(component);
            match fs::create_dir(&dir) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    if !fs::symlink_metadata(&dir)?.is_dir() {
                        return Err(io::Error::other(format!("{} is a link or a file", dir.display())));
                    }
                }
                created => created?,
            }
        }
        self.manifest.write_all(format!("{record}\n").as_bytes())?;
        fs::rename(self.path.join(PARTIAL), self.path.join(name))
    }

    pub fn skip(&mut self, record: &serde_json::Value) -> io::Result<()> {
        self.skipped.write_all(format!("{record}\n").as_bytes())
    }

    /// Makes all files durable. They are the only copy once the recovery is finished.
    pub fn sync(self) -> io::Result<()> {
        match fs::remove_file(self.path.join(PARTIAL)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => cairn_platform::sync::sync_tree(&self.path, &self.manifest),
        }
    }
}

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).create(true).mode(0o600).custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
    options
}

/// The path of an object or part, relative to the directory.
pub fn file_name(extent: &SalvageExtent) -> PathBuf {
    let bucket = extent.bucket.as_deref().map_or_else(|| format!("~{}", escape(&extent.bucket_id)), escape);
    let mut path = Path::new("objects").join(bucket);
    let mut components = extent.key.split('/');
    let name = components.next_back().unwrap_or_default();
    for directory in components {
        if path.as_os_str().len() < DIRECTORIES_BYTES_MAX {
            path.push(escape(directory));
        }
    }
    let is_extension = |text: &str| {
        (1..=EXTENSION_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };
    // The number of a part precedes its write id, so that the parts sort in order.
    let (stem, part, suffix) = match (extent.part, name.rsplit_once('.')) {
        (Some(part), _) => (name, format!(".part-{part:05}"), String::new()),
        (None, Some((stem, extension))) if is_extension(extension) => (stem, String::new(), format!(".{extension}")),
        (None, _) => (name, String::new(), String::new()),
    };
    path.join(format!("{}{part}~{}{suffix}", escape(stem), escape(&extent.write.replace('.', "-"))))
}

/// Percent-encodes all but letters, digits and harmless punctuation, and truncates. The result is a single path component that is
/// not empty and does not begin with `.` or `-`.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if character.is_alphanumeric() || (!escaped.is_empty() && "-_. ,+=@".contains(character)) || character == '_' {
            escaped.push(character);
        } else {
            escaped.extend(character.to_string().bytes().map(|byte| format!("%{byte:02X}")));
        }
    }
    escaped.truncate(escaped.floor_char_boundary(NAME_BYTES_MAX));
    if escaped.is_empty() { "%".to_owned() } else { escaped }
}

#[cfg(test)]
mod tests {
    use std::path::Component;

    use super::*;

    fn extent(key: &str, write: u32) -> SalvageExtent {
        let (bucket, write) = (Some("photos".to_owned()), format!("7-{write}.0"));
        SalvageExtent { bucket, bucket_id: "09".to_owned(), key: key.to_owned(), write, ..SalvageExtent::default() }
    }

    fn save(dir: &mut SalvageDir, name: &Path, contents: &str) -> io::Result<()> {
        dir.begin_file()?.write_all(contents.as_bytes())?;
        dir.commit_file(name, &serde_json::json!({ "file": name }))
    }

    #[test]
    fn names_show_the_bucket_the_key_and_the_part() {
        let photo = extent("2026/müller.jpg", 1);
        assert_eq!(file_name(&photo), Path::new("objects/photos/2026/müller~7-1-0.jpg"));
        let part = SalvageExtent { bucket: None, part: Some(3), ..photo };
        assert_eq!(file_name(&part), Path::new("objects/~09/2026/müller.jpg.part-00003~7-1-0"));
    }

    #[test]
    fn hostile_keys_get_distinct_files_inside_the_directory() {
        let (long, deep, controls) = ("ä".repeat(512), "a/".repeat(512), "\u{1}/".repeat(512));
        let keys = [
            "a",
            "a/b",
            "a/",
            "a",
            "a~7-0-0/b",
            "../../x",
            "/etc/passwd",
            "..",
            ".",
            "a//b",
            "-rf",
            "a\0b\n\u{1b}[31m",
            "..\\..\\x",
            &long,
            &deep,
            &controls,
        ];
        let temp = tempfile::tempdir().unwrap();
        let mut dir = SalvageDir::open(temp.path()).unwrap();
        let names: Vec<PathBuf> = keys.iter().zip(0..).map(|(key, write)| file_name(&extent(key, write))).collect();
        for (name, key) in names.iter().zip(keys) {
            assert!(name.starts_with("objects/photos") && name.as_os_str().len() < 1024, "{name:?}");
            assert!(name.components().all(|component| matches!(component, Component::Normal(_))), "{name:?}");
            assert!(!name.to_str().unwrap().chars().any(char::is_control), "{name:?}");
            save(&mut dir, name, key).unwrap();
        }
        dir.sync().unwrap();
        for (name, key) in names.iter().zip(keys) {
            assert_eq!(fs::read_to_string(temp.path().join(name)).unwrap(), key);
        }
    }

    #[test]
    fn links_are_not_followed() {
        let (temp, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut dir = SalvageDir::open(temp.path()).unwrap();
        std::os::unix::fs::symlink(outside.path(), temp.path().join("objects")).unwrap();
        assert!(save(&mut dir, &file_name(&extent("a", 1)), "data").is_err());
        fs::remove_file(temp.path().join(PARTIAL)).unwrap();
        std::os::unix::fs::symlink(outside.path().join("file"), temp.path().join(PARTIAL)).unwrap();
        assert!(dir.begin_file().is_err());
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }

    #[test]
    fn only_an_earlier_salvage_is_continued() {
        let (temp, name) = (tempfile::tempdir().unwrap(), file_name(&extent("a", 1)));
        save(&mut SalvageDir::open(temp.path()).unwrap(), &name, "data").unwrap();
        let dir = SalvageDir::open(temp.path()).unwrap();
        assert!(dir.contains(&name, 4).unwrap() && !dir.contains(&name, 5).unwrap());
        assert_eq!(fs::read_to_string(temp.path().join(MANIFEST)).unwrap().lines().count(), 1);
        assert!(SalvageDir::open(&temp.path().join("objects")).is_err());
    }
}
