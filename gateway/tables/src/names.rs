//! Names of namespaces, tables and directories, and the keys under which they are stored (`docs/formats/tables.md`).
//!
//! Every type here is validated when it is made, so it can be put into a key without escaping.

use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

/// The prefix of everything that the catalog stores.
pub const PREFIX: &str = ".iceberg/";

pub(crate) const CATALOG_PREFIX: &str = ".iceberg/catalog/";
pub(crate) const FILES_PREFIX: &str = ".iceberg/files/";

/// With these limits, the object key of a catalog entry fits in S3's 1,024 bytes.
const LEVELS_MAX: usize = 5;
const LEVEL_BYTES_MAX: usize = 128;
const NAME_BYTES_MAX: usize = 255;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Table,
    View,
}

impl Kind {
    pub const ALL: [Self; 2] = [Self::Table, Self::View];

    pub(crate) fn other(self) -> Self {
        if self == Self::Table { Self::View } else { Self::Table }
    }

    fn folder(self) -> &'static str {
        if self == Self::Table { "@tables" } else { "@views" }
    }
}

fn is_level(text: &str) -> bool {
    (1..=LEVEL_BYTES_MAX).contains(&text.len())
        && !text.starts_with('.')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
}

/// Joins the parts of a name with dots, or with slashes if a part contains a dot.
fn write_parts(f: &mut fmt::Formatter<'_>, parts: &[&str]) -> fmt::Result {
    f.write_str(&parts.join(if parts.iter().any(|part| part.contains('.')) { "/" } else { "." }))
}

/// Parents sort before their children.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Vec<String>")]
pub struct Namespace(Vec<String>);

impl TryFrom<Vec<String>> for Namespace {
    type Error = Error;

    fn try_from(levels: Vec<String>) -> Result<Self> {
        if (1..=LEVELS_MAX).contains(&levels.len()) && levels.iter().all(|level| is_level(level)) {
            return Ok(Self(levels));
        }
        Err(Error::Invalid(format!(
            "A namespace has 1 to {LEVELS_MAX} levels. Each has 1 to {LEVEL_BYTES_MAX} ASCII letters, digits, underscores, \
             hyphens or dots, and does not start with a dot"
        )))
    }
}

impl Namespace {
    pub fn parse(text: &str, separator: char) -> Result<Self> {
        Vec::from_iter(text.splitn(LEVELS_MAX + 1, separator).map(str::to_owned)).try_into()
    }

    pub fn levels(&self) -> &[String] {
        &self.0
    }

    pub fn parent(&self) -> Option<Self> {
        (self.0.len() > 1).then(|| Self(self.0[..self.0.len() - 1].to_vec()))
    }

    /// This namespace, its parent, and so on.
    pub(crate) fn ancestors(&self) -> impl Iterator<Item = Self> + use<> {
        core::iter::successors(Some(self.clone()), Self::parent)
    }

    pub(crate) fn prefix(&self) -> String {
        format!("{CATALOG_PREFIX}{}/", self.0.join("/"))
    }

    pub(crate) fn from_prefix(prefix: &str) -> Option<Self> {
        Self::parse(prefix.strip_prefix(CATALOG_PREFIX)?.strip_suffix('/')?, '/').ok()
    }

    pub(crate) fn key(&self) -> String {
        self.prefix() + "@namespace"
    }

    pub(crate) fn from_key(key: &str) -> Option<Self> {
        Self::from_prefix(key.strip_suffix("@namespace")?)
    }

    pub(crate) fn guard_key(&self) -> String {
        self.prefix() + "@guard"
    }

    pub(crate) fn entries_prefix(&self, kind: Kind) -> String {
        format!("{}{}/", self.prefix(), kind.folder())
    }
}

impl fmt::Display for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_parts(f, &Vec::from_iter(self.0.iter().map(String::as_str)))
    }
}

/// The full name of a table or a view.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "UncheckedIdentifier")]
pub struct Identifier {
    namespace: Namespace,
    name: String,
}

#[derive(Deserialize)]
struct UncheckedIdentifier {
    namespace: Namespace,
    name: String,
}

impl TryFrom<UncheckedIdentifier> for Identifier {
    type Error = Error;

    fn try_from(unchecked: UncheckedIdentifier) -> Result<Self> {
        Self::new(unchecked.namespace, &unchecked.name)
    }
}

impl Identifier {
    pub fn new(namespace: Namespace, name: &str) -> Result<Self> {
        let is_forbidden = |it: char| it.is_control() || it == '/' || it == '%';
        if (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with('.') && !name.contains(is_forbidden) {
            return Ok(Self { namespace, name: name.to_owned() });
        }
        Err(Error::Invalid(format!(
            "The name of a table or view has 1 to {NAME_BYTES_MAX} bytes, without control characters, slashes or percent \
             signs, and does not start with a dot"
        )))
    }

    pub fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn key(&self, kind: Kind) -> String {
        self.namespace.entries_prefix(kind) + &self.name
    }

    pub(crate) fn from_key(key: &str) -> Option<(Kind, Self)> {
        let (folder, name) = key.rsplit_once('/')?;
        let (kind, prefix) = Kind::ALL.into_iter().find_map(|it| Some((it, folder.strip_suffix(it.folder())?)))?;
        Some((kind, Self::new(Namespace::from_prefix(prefix)?, name).ok()?))
    }
}

impl fmt::Display for Identifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_parts(f, &Vec::from_iter(self.namespace.0.iter().chain([&self.name]).map(String::as_str)))
    }
}

/// The inverse of `Display`.
impl FromStr for Identifier {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let separator = if text.contains('/') { '/' } else { '.' };
        let Some((namespace, name)) = text.rsplit_once(separator) else {
            return Err(Error::invalid("The name must include its namespace, as in sales.orders"));
        };
        Self::new(Namespace::parse(namespace, separator)?, name)
    }
}

/// The directory of a table or view, as `TOP-LEVEL-NAMESPACE/ID`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Directory(String);

impl Directory {
    pub(crate) fn new(namespace: &Namespace, id: [u8; 16]) -> Self {
        Self(format!("{}/{}", namespace.0[0], hex::encode(id)))
    }

    /// The directory that contains a key, or that a prefix names.
    pub(crate) fn containing(key: &str) -> Option<Self> {
        let path = key.strip_prefix(FILES_PREFIX)?;
        path[..path.match_indices('/').nth(1).map_or(path.len(), |(end, _)| end)].parse().ok()
    }

    /// The prefix of its files, which ends with a slash.
    pub fn prefix(&self) -> String {
        format!("{FILES_PREFIX}{self}/")
    }

    pub(crate) fn location(&self, bucket: &str) -> String {
        format!("s3://{bucket}/{FILES_PREFIX}{self}")
    }

    /// The key of the owner record. It is outside the directory, so that vended credentials cannot change the record.
    pub(crate) fn owner_key(&self) -> String {
        format!("{FILES_PREFIX}{}", self.0.replace('/', "/owners/"))
    }
}

impl FromStr for Directory {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let is_id = |id: &str| id.len() == 32 && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        match text.split_once('/') {
            Some((level, id)) if is_level(level) && is_id(id) => Ok(Self(text.to_owned())),
            _ => Err(Error::invalid("A directory has the form NAMESPACE/ID; see `cairn tables purge --help`")),
        }
    }
}

impl TryFrom<String> for Directory {
    type Error = Error;

    fn try_from(text: String) -> Result<Self> {
        text.parse()
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_round_trip_through_keys_and_text() {
        for text in ["sales.orders", "a.b.@tables", "v1.2/eu/two words", "a/b.c"] {
            let id: Identifier = text.parse().unwrap();
            assert_eq!(id.to_string(), text);
            assert_eq!(Identifier::from_key(&id.key(Kind::View)), Some((Kind::View, id)));
        }
    }

    #[test]
    fn names_that_could_reach_other_keys_are_refused() {
        for text in ["orders", "a/../b", "a/..", "a.@tables.b", "a..b", "a.b%2Fc", "a.b\n", "a*.b", "a.b.c.d.e.f.g"] {
            assert!(text.parse::<Identifier>().is_err(), "{text}");
        }
        let id = "0".repeat(32);
        for text in ["a/owners".to_owned(), format!("../{id}"), format!("*/{id}"), format!("a/{id}/b")] {
            assert!(text.parse::<Directory>().is_err(), "{text}");
        }
    }

    #[test]
    fn the_longest_key_fits() {
        let namespace = Namespace::try_from(vec!["n".repeat(LEVEL_BYTES_MAX); LEVELS_MAX]).unwrap();
        assert!(Identifier::new(namespace, &"t".repeat(NAME_BYTES_MAX)).unwrap().key(Kind::Table).len() <= 1024);
    }
}
