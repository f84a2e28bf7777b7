//! Parses the `traceparent` header of W3C Trace Context.

use http::HeaderMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceParent {
    pub trace: u128,
    pub span: u64,
    pub sampled: bool,
}

impl TraceParent {
    /// `None` if the header is missing, repeated or invalid. The request then starts a new trace.
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let mut values = headers.get_all("traceparent").iter();
        let value = values.next().filter(|_| values.next().is_none())?;
        Self::parse(value.to_str().ok()?)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let mut next = |digits: usize| {
            let is_hex = |field: &str| field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            u128::from_str_radix(fields.next().filter(|field| field.len() == digits && is_hex(field))?, 16).ok()
        };
        let (version, trace, span, flags) = (next(2)?, next(32)?, next(16)?, next(2)?);
        // Version 0 has exactly four fields, but later versions may have more.
        let is_valid = version != 0xff && (version != 0 || fields.next().is_none()) && trace != 0 && span != 0;
        is_valid.then_some(Self { trace, span: span as u64, sampled: flags & 1 == 1 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "000000000000000000000000000000a1";
    const SPAN: &str = "00000000000000b2";

    #[test]
    fn current_and_later_versions_are_accepted() {
        let parent = |sampled| Some(TraceParent { trace: 0xa1, span: 0xb2, sampled });
        assert_eq!(TraceParent::parse(&format!("00-{TRACE}-{SPAN}-03")), parent(true));
        assert_eq!(TraceParent::parse(&format!("01-{TRACE}-{SPAN}-02-more")), parent(false));
    }

    #[test]
    fn invalid_values_are_ignored() {
        for text in [
            format!("ff-{TRACE}-{SPAN}-01"),
            format!("00-{TRACE}-{SPAN}-01-more"),
            format!("00-{TRACE}-{SPAN}"),
            format!("00-{TRACE}-{SPAN}-+1"),
            format!("00-{TRACE}-{SPAN}0-01"),
            format!("00-{TRACE}-{SPAN}-01").to_uppercase(),
            format!("00-{:032}-{SPAN}-01", 0),
            format!("00-{TRACE}-{:016}-01", 0),
        ] {
            assert_eq!(TraceParent::parse(&text), None, "{text}");
        }
    }
}
