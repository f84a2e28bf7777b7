//! Pagination with `Marker` and `MaxItems`.

use super::Parameters;
use super::xml::Xml;
use crate::error::{Result, invalid};

const ITEMS_DEFAULT: usize = 100;
const ITEMS_MAX: usize = 1000;

/// The longest page of roles or policies, which are much more expensive to list than other items. AWS may also return fewer items
/// than a client asks for.
pub(super) const LARGE_ITEMS_MAX: usize = 100;

/// The page that a client asks for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Paging<'a> {
    pub after: Option<&'a str>,
    pub limit: usize,
}

impl<'a> Paging<'a> {
    pub fn new(parameters: &'a Parameters) -> Result<Self> {
        let limit = parameters.parsed("MaxItems")?.unwrap_or(ITEMS_DEFAULT);
        if !(1..=ITEMS_MAX).contains(&limit) {
            return Err(invalid(format!("MaxItems must be between 1 and {ITEMS_MAX}")));
        }
        Ok(Self { after: parameters.get("Marker"), limit })
    }

    /// Cuts the requested page out of a complete list, sorted by `key`, and writes `IsTruncated` and the next marker.
    pub fn select<T>(self, mut items: Vec<T>, key: fn(&T) -> &str, xml: &mut Xml) -> Vec<T> {
        items.retain(|item| self.after.is_none_or(|after| key(item) > after));
        items.sort_by(|left, right| key(left).cmp(key(right)));
        write_next((items.len() > self.limit).then(|| key(&items[self.limit - 1])), xml);
        items.truncate(self.limit);
        items
    }
}

/// Writes the marker of the next page, if there is one.
pub(super) fn write_next(marker: Option<&str>, xml: &mut Xml) {
    xml.text("IsTruncated", &marker.is_some().to_string());
    marker.into_iter().for_each(|marker| xml.text("Marker", marker));
}
