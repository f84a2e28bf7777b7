//! Writes the XML of responses.

use cairn_core::WallTime;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Everything but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// A sequence of elements.
#[derive(Default)]
pub(super) struct Xml(String);

impl Xml {
    pub fn document(root: &str, namespace: &str, content: impl FnOnce(&mut Self)) -> String {
        let mut xml = Self(format!("<{root} xmlns=\"{namespace}\">"));
        content(&mut xml);
        xml.0.extend(["</", root, ">\n"]);
        xml.0
    }

    pub fn element(&mut self, name: &str, content: impl FnOnce(&mut Self)) {
        self.0.extend(["<", name, ">"]);
        content(self);
        self.0.extend(["</", name, ">"]);
    }

    pub fn append(&mut self, other: &Self) {
        self.0.push_str(&other.0);
    }

    pub fn text(&mut self, name: &str, text: &str) {
        self.element(name, |xml| xml.escape(text));
    }

    fn escape(&mut self, text: &str) {
        for character in text.chars() {
            match character {
                '&' => self.0.push_str("&amp;"),
                '<' => self.0.push_str("&lt;"),
                '>' => self.0.push_str("&gt;"),
                '\r' => self.0.push_str("&#13;"),
                '\t' | '\n' => self.0.push(character),
                // XML 1.0 cannot represent these.
                '\0'..='\u{1F}' | '\u{FFFE}' | '\u{FFFF}' => self.0.push(char::REPLACEMENT_CHARACTER),
                _ => self.0.push(character),
            }
        }
    }

    /// A time in whole seconds.
    pub fn time(&mut self, name: &str, time: WallTime) {
        let seconds = time.min(WallTime::LATEST).as_millis() / 1000;
        let text = OffsetDateTime::from_unix_timestamp(seconds as i64).ok().and_then(|it| it.format(&Rfc3339).ok());
        self.text(name, &text.expect("the year has four digits"));
    }

    /// A policy document, which IAM returns percent-encoded.
    pub fn policy(&mut self, name: &str, document: &str) {
        self.element(name, |xml| xml.0.extend(utf8_percent_encode(document, ESCAPED)));
    }

    pub fn list<T>(&mut self, name: &str, items: impl IntoIterator<Item = T>, mut member: impl FnMut(&mut Self, T)) {
        self.element(name, |xml| items.into_iter().for_each(|item| xml.element("member", |xml| member(xml, item))));
    }

    pub fn strings(&mut self, name: &str, items: &[String]) {
        self.list(name, items, |xml, item| xml.escape(item));
    }

    pub fn tags(&mut self, tags: &[(String, String)]) {
        self.list("Tags", tags, |xml, (key, value)| {
            xml.text("Key", key);
            xml.text("Value", value);
        });
    }
}
