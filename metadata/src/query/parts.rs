//! Lists the parts of a completed multipart object.

use cairn_state_machine::rows::manifest::{ManifestPart, ManifestPartsRow, ManifestRow};
use cairn_state_machine::rows::object::{Checksum, Content};
use cairn_state_machine::{Row, RowError, RowSource};

use super::locate::find_page;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectPart {
    pub number: u16,
    /// The offset within the object.
    pub offset: u64,
    pub size: u64,
    pub checksum: Option<Checksum>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectParts {
    pub count: u16,
    pub parts: Vec<ObjectPart>,
    pub more: bool,
}

/// Up to `limit` parts with numbers greater than `after`. `None` if the object is not a multipart object.
pub fn parts<S: RowSource + ?Sized>(
    rows: &S,
    content: &Content,
    after: u16,
    limit: usize,
) -> Result<Option<ObjectParts>, RowError> {
    let Content::Manifest(manifest) = content else { return Ok(None) };
    let head = ManifestRow::require(rows, manifest)?;
    let Some(summary) = head.parts else { return Ok(None) };
    let mut found = ObjectParts { count: summary.count, parts: Vec::new(), more: false };
    let first = |page: &ManifestPartsRow| page.parts.first().is_some_and(|part| part.number <= after);
    let (mut number, mut page) = find_page(rows, *manifest, head.pages, first)?;
    loop {
        let mut offset = page.offset;
        for ManifestPart { number, size, checksum, .. } in page.parts {
            if number > after {
                if found.parts.len() == limit {
                    found.more = true;
                    return Ok(Some(found));
                }
                found.parts.push(ObjectPart { number, offset, size, checksum });
            }
            offset += size;
        }
        number += 1;
        if number == head.pages {
            return Ok(Some(found));
        }
        page = ManifestPartsRow::require(rows, &(*manifest, number))?;
    }
}
