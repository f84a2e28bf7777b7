//! Links between pages.
//!
//! Every route is a single path segment with its parameters in the query, and every link is relative. The console therefore works
//! under any path prefix, and browsers cannot normalize an object key such as `a/../b`.

use core::fmt;

use maud::Render;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url(String);

impl Url {
    pub fn new(route: &'static str) -> Self {
        Self(if route.is_empty() { "./" } else { route }.to_owned())
    }

    /// Accepts a link from a client only if it stays within the console.
    pub fn parse(text: &str) -> Option<Self> {
        let (route, query) = text.split_once('?').unwrap_or((text, ""));
        let is_route = !route.is_empty() && route.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
        (is_route && query.bytes().all(|byte| byte.is_ascii_graphic())).then(|| Self(text.to_owned()))
    }

    /// Adds a parameter, unless its value is empty.
    pub fn with(mut self, name: &str, value: impl fmt::Display) -> Self {
        let value = value.to_string();
        if !value.is_empty() {
            self.0.push(if self.0.contains('?') { '&' } else { '?' });
            self.0.extend([name, "="].into_iter().chain(form_urlencoded::byte_serialize(value.as_bytes())));
        }
        self
    }
}

/// `url!("objects", bucket = name, prefix = "a/")`
macro_rules! url {
    ($route:expr $(, $name:ident = $value:expr)* $(,)?) => {
        $crate::url::Url::new($route)$(.with(stringify!($name), &$value))*
    };
}
pub(crate) use url;

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Render for Url {
    fn render_to(&self, buffer: &mut String) {
        self.0.render_to(buffer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_from_clients_cannot_leave_the_console() {
        let link = url!("objects", bucket = "b", prefix = "", key = "../a&b \n");
        assert_eq!(link.to_string(), "objects?bucket=b&key=..%2Fa%26b+%0A");
        assert_eq!(Url::parse(&link.to_string()), Some(link));
        for text in ["", "//evil", "/a", "\\evil", "https://evil", "javascript:a", "../a", "a?\r\nb", "?a"] {
            assert_eq!(Url::parse(text), None, "{text}");
        }
    }
}
