//! Serializes a listing page directly from its rows. Going through the types and serializer of s3s took a third of the
//! time per page.

use std::fmt::{Display, Write as _};

use cairn_core::WallTime;
use cairn_objects::checksum;
use cairn_state_machine::rows::object::Attributes;
use s3s::dto::Owner;
use time::UtcDateTime;

use crate::http::url_encoding;
use crate::protocol::names;
use crate::protocol::response::PrebuiltBody;

const BEGIN: &str =
    r#"<?xml version="1.0" encoding="UTF-8"?><ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">"#;

/// The approximate XML size of an entry with a short key.
const ENTRY_BYTES: usize = 320;

#[derive(Debug)]
pub struct ListingWriter {
    xml: String,
    url: bool,
}

#[derive(Debug)]
pub struct ListedObject<'a> {
    pub key: &'a str,
    pub modified: WallTime,
    pub attributes: &'a Attributes,
    pub class: &'a str,
    pub owner: Option<&'a Owner>,
}

impl ListingWriter {
    /// Reserves space for `entries` entries. `url` selects URL-encoded keys.
    pub fn begin(entries: usize, url: bool) -> Self {
        let mut xml = String::with_capacity((entries + 2) * ENTRY_BYTES);
        xml.push_str(BEGIN);
        Self { xml, url }
    }

    /// Writes an escaped text element, unless `text` is `None`.
    pub fn text(&mut self, name: &str, text: Option<&str>) {
        if let Some(text) = text {
            self.element(name, |writer| writer.xml.push_str(&quick_xml::escape::escape(text)));
        }
    }

    /// Writes a key or prefix, URL-encoded if required, unless it is `None`.
    pub fn key(&mut self, name: &str, key: Option<&str>) {
        match key {
            Some(key) if self.url => self.element(name, |writer| url_encoding::append(key, &mut writer.xml)),
            plain => self.text(name, plain),
        }
    }

    /// Writes a value that needs no escaping.
    pub fn value(&mut self, name: &str, value: impl Display) {
        self.element(name, |writer| write!(writer.xml, "{value}").expect("writing to a String cannot fail"));
    }

    /// Writes `EncodingType` if keys are URL-encoded.
    pub fn encoding(&mut self) {
        self.text("EncodingType", self.url.then_some("url"));
    }

    pub fn common_prefix(&mut self, prefix: &str) {
        self.element("CommonPrefixes", |writer| writer.key("Prefix", Some(prefix)));
    }

    pub fn object(&mut self, listed: &ListedObject<'_>) {
        let &ListedObject { key, modified, attributes, class, owner } = listed;
        self.element("Contents", |writer| {
            if let Some(checksum) = &attributes.checksum {
                let name = checksum::name_and_length(checksum.kind).0.chars().map(|letter| letter.to_ascii_uppercase());
                writer.element("ChecksumAlgorithm", |writer| writer.xml.extend(name));
                let kind = names::checksum_type(checksum.parts.is_some());
                writer.element("ChecksumType", |writer| writer.xml.push_str(kind));
            }
            writer.value("ETag", format_args!("\"{}\"", attributes.etag));
            writer.key("Key", Some(key));
            writer.element("LastModified", |writer| writer.timestamp(modified));
            if let Some(owner) = owner {
                writer.element("Owner", |writer| {
                    writer.text("DisplayName", owner.display_name.as_deref());
                    writer.text("ID", owner.id.as_deref());
                });
            }
            writer.value("Size", attributes.size);
            writer.text("StorageClass", Some(class));
        });
    }

    pub fn end(mut self) -> PrebuiltBody {
        self.xml.push_str("</ListBucketResult>");
        PrebuiltBody(self.xml.into())
    }

    #[inline]
    fn element(&mut self, name: &str, content: impl FnOnce(&mut Self)) {
        self.xml.push('<');
        self.xml.push_str(name);
        self.xml.push('>');
        content(self);
        self.xml.push_str("</");
        self.xml.push_str(name);
        self.xml.push('>');
    }

    /// Writes whole seconds, like [`names::whole_seconds`].
    fn timestamp(&mut self, timestamp: WallTime) {
        let at = UtcDateTime::from(timestamp.to_system());
        let ((year, month, day), (hour, minute, second)) = (at.to_calendar_date(), at.as_hms());
        self.digits::<4>(year.unsigned_abs(), '-');
        for (number, separator) in [(month.into(), '-'), (day, 'T'), (hour, ':'), (minute, ':'), (second, '.')] {
            self.digits::<2>(u32::from(number), separator);
        }
        self.xml.push_str("000Z");
    }

    fn digits<const COUNT: u32>(&mut self, number: u32, separator: char) {
        for place in (0..COUNT).rev() {
            self.xml.push(char::from(b'0' + (number / 10u32.pow(place) % 10) as u8));
        }
        self.xml.push(separator);
    }
}
