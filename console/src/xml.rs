//! The XML of S3: a tree for reading responses. Requests are written with `maud::html!`.

use core::fmt::Write as _;

use maud::Render;
use quick_xml::Reader;
use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::Event;

/// An element without its attributes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Element {
    pub name: String,
    pub content: String,
    pub children: Vec<Element>,
}

impl Element {
    /// Returns the root element. The document must come from the gateway, because its depth is not limited.
    pub fn parse(document: &[u8]) -> Option<Self> {
        let mut reader = Reader::from_str(str::from_utf8(document).ok()?);
        reader.config_mut().expand_empty_elements = true;
        let mut open = vec![Self::default()];
        loop {
            match reader.read_event().ok()? {
                Event::Start(start) => {
                    open.push(Self { name: start.local_name().as_ref().to_owned(), ..Self::default() })
                }
                Event::End(_) => {
                    let closed = open.pop()?;
                    open.last_mut()?.children.push(closed);
                }
                Event::Text(text) => open.last_mut()?.content.push_str(&text),
                Event::GeneralRef(reference) => match reference.resolve_char_ref().ok()? {
                    Some(character) => open.last_mut()?.content.push(character),
                    None => open.last_mut()?.content.push_str(resolve_xml_entity(&reference)?),
                },
                Event::Eof if open.len() == 1 => return open.pop()?.children.pop(),
                Event::Eof => return None,
                _ => {}
            }
        }
    }

    /// The children with this name.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// The first descendant at a path such as `Rule/Filter`.
    pub fn get(&self, path: &str) -> Option<&Self> {
        path.split('/').try_fold(self, |parent, name| parent.children.iter().find(|child| child.name == name))
    }

    pub fn text(&self, path: &str) -> Option<&str> {
        self.get(path).map(|element| element.content.as_str())
    }
}

impl Render for Element {
    fn render_to(&self, buffer: &mut String) {
        buffer.extend(["<", &self.name, ">"]);
        XmlText(&self.content).render_to(buffer);
        self.children.iter().for_each(|child| child.render_to(buffer));
        buffer.extend(["</", &self.name, ">"]);
    }
}

/// Text in a request. Control characters are escaped too, because a parser would normalize line ends.
#[derive(Debug, Clone, Copy)]
pub struct XmlText<'a>(pub &'a str);

impl Render for XmlText<'_> {
    fn render_to(&self, buffer: &mut String) {
        for character in self.0.chars() {
            if character.is_control() || matches!(character, '&' | '<' | '>') {
                write!(buffer, "&#{};", u32::from(character)).expect("writing to a String cannot fail");
            } else {
                buffer.push(character);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_round_trip() {
        let root = Element::parse(b"<?xml version='1.0'?><A xmlns='x'><B><C> a&amp;&#13;</C></B><B/></A>").unwrap();
        assert_eq!((root.text("B/C"), root.all("B").count(), root.text("C")), (Some(" a&\r"), 2, None));
        assert_eq!(Element::parse(root.render().0.as_bytes()), Some(root));
        assert_eq!(Element::parse(b"<A><B></B>"), None);
    }
}
