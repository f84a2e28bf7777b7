//! The checksum of the JSON files in the state directory (`docs/formats/README.md`).
//!
//! The checksum is encoded as a last line of tabs and spaces, which JSON parsers skip. It cannot be a field: release 0.3.0
//! refuses unknown fields in `cluster.json`, and `drive-paths.json` is an array.
//!
//! A file without that line is accepted, because 0.2.0 wrote none. A flipped bit cannot make a file with a checksum look like one
//! without: either a tab remains in the trailing whitespace, or the parser finds a stray character after the document.

use std::io;
use std::path::Path;

use cairn_journal::FileSystem;
use serde::Serialize;
use serde::de::DeserializeOwned;

fn line_for(document: &[u8]) -> Vec<u8> {
    let hash = blake3::derive_key("cairn 2027 state file checksum v1", document);
    let bits = (0..64).map(|bit| if hash[bit / 8] & (0x80 >> (bit % 8)) == 0 { b' ' } else { b'\t' });
    b"\n\t\t".iter().copied().chain(bits).collect()
}

pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    // Allocate enough for any cluster file at once, because a reallocation would leave a copy of its secret in freed memory.
    let mut text = Vec::with_capacity(4096);
    serde_json::to_writer_pretty(&mut text, value)?;
    text.extend(line_for(&text));
    text.push(b'\n');
    Ok(text)
}

/// An error never quotes the text, which may hold a secret.
pub(crate) fn decode<T: DeserializeOwned>(text: &[u8]) -> io::Result<T> {
    let invalid = |reason: &str| io::Error::new(io::ErrorKind::InvalidData, reason);
    let (document, trailer) = text.split_at(text.trim_ascii_end().len());
    if trailer.contains(&b'\t') && !trailer.starts_with(&line_for(document)) {
        return Err(invalid("checksum mismatch: the file is damaged or was edited"));
    }
    serde_json::from_slice(text)
        .map_err(|error| invalid(&format!("malformed at line {}, column {}", error.line(), error.column())))
}

pub(crate) fn read<T: DeserializeOwned>(files: &dyn FileSystem, path: &Path, bytes_max: u64) -> io::Result<T> {
    let file = files.open_read_only(path)?;
    let mut text = vec![0; file.len()?.min(bytes_max) as usize];
    file.read_exact_at(&mut text, 0)?;
    decode(&text)
}

/// Replaces a file atomically with the result of [`encode`]. A power failure may bring the previous one back.
pub(crate) fn replace(files: &dyn FileSystem, path: &Path, text: Vec<u8>) -> io::Result<()> {
    let temporary = path.with_extension("new");
    files
        .remove(&temporary)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    let file = files.create(&temporary)?;
    file.write_all_vectored_at(&[text.into()], 0)?;
    file.sync_data()?;
    files.rename(&temporary, path)
}

/// Each text that differs from `text` in one bit.
#[cfg(test)]
pub(crate) fn bit_flips(text: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    (0..text.len() * 8).map(|bit| {
        let mut flipped = text.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        flipped
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn every_bit_flip_is_detected() {
        for value in [json!({ "version": 1, "added": ["/srv/disk 2"] }), json!(["/srv/disk-1"])] {
            let text = encode(&value).unwrap();
            assert_eq!(decode::<Value>(&text).unwrap(), value);
            assert_eq!(bit_flips(&text).position(|flipped| decode::<Value>(&flipped).is_ok()), None);
        }
    }

    #[test]
    fn files_are_compatible_with_the_previous_release() {
        let value = json!({ "version": 1 });
        assert_eq!(serde_json::from_slice::<Value>(&encode(&value).unwrap()).unwrap(), value);
        for text in [format!("{value}"), format!("{value:#}\n")] {
            assert_eq!(decode::<Value>(text.as_bytes()).unwrap(), value);
        }
    }
}
