//! Extracts the text of elements without building a tree. Parsing stops silently at malformed input.

use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::Event;

/// The unescaped content of every element called `name`, in document order.
pub fn texts<'a>(xml: &'a str, name: &'a str) -> impl Iterator<Item = String> + 'a {
    let mut reader = Reader::from_str(xml);
    std::iter::from_fn(move || {
        loop {
            match reader.read_event().ok()? {
                Event::Start(tag) if tag.name().as_ref() == name => {
                    let span = reader.read_to_end(tag.name()).ok()?;
                    return Some(unescape(xml.get(span.start as usize..span.end as usize)?).ok()?.into_owned());
                }
                Event::Eof => return None,
                _ => {}
            }
        }
    })
}

/// The unescaped content of the first element called `name`.
pub fn text(xml: &str, name: &str) -> Option<String> {
    texts(xml, name).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_are_found_and_unescaped() {
        let xml = "<R><Key>a&amp;lt;b</Key><Size>1</Size><Key>c</Key><Open></R>";
        assert_eq!(texts(xml, "Key").collect::<Vec<_>>(), ["a&lt;b", "c"]);
        assert_eq!(text(xml, "Size").as_deref(), Some("1"));
        assert_eq!(text(xml, "Open"), None);
        assert_eq!(text(xml, "None"), None);
    }
}
